/**
 * The facts that `doctor` collects about a host, before evaluation. An unavailable fact carries the
 * reason instead of a value.
 */
import type { CiliumReport } from '../../cluster/cilium-report.ts';
import type { GuardStatus, StatusDocument } from '../../cluster/status/document.ts';
import type { SavedTables } from '../../linux/host/firewall-files.ts';
import type { BaseChain, Inspected } from '../../linux/host/inspection.ts';

export interface AgentFacts {
  /** This node's view; null before `init` and `join`. */
  readonly status: Inspected<StatusDocument | null>;
  /** Whether this node's agent is running, even if it did not respond. */
  readonly agentRuns: boolean;
  /** Why a running agent did not respond; otherwise null. */
  readonly agentError?: string | null;
  /**
   * Set if this host's agent refuses to take part in the cluster, for example because its disk was
   * copied from another member. The text gives the reason and the remedy.
   */
  readonly aside?: string | null;
}

export interface DoctorFacts extends AgentFacts {
  readonly wallNowMs: number;
  readonly isRoot: boolean;
  /** The one-minute load average per CPU. */
  readonly load?: number;
  readonly guards: GuardFacts;
  readonly missingCapabilities: readonly string[];
  /** How many bytes a process may lock in memory (RLIMIT_MEMLOCK); null for no limit. */
  readonly lockableBytes: Inspected<number | null>;
  readonly kernelRelease: string;
  readonly vips: readonly VipFacts[];
  readonly conntrack: {
    readonly count: number;
    readonly max: number;
    /** The conntrack timeout of an idle established connection. */
    readonly establishedSeconds: number;
  } | null;
  /**
   * The values of arp_ignore and arp_announce, the sysctls that kube-proxy's option `strictARP`
   * sets. Absent unless the host has kube-ipvs0, the device of IPVS mode. `isLeftover` is set if
   * kube-proxy says that it now runs in another mode.
   */
  readonly kubeIpvsArp?: {
    readonly ignore: number;
    readonly announce: number;
    readonly isLeftover: boolean;
  };
  /** Why this host cannot forward outside clients to other nodes' pods, or null. */
  readonly podBridge?: string | null;
  /** An interface whose subnet contains another member. */
  readonly sharedLan?: string | undefined;
  /** The addresses that the API server and etcd on this host advertise as their own. */
  readonly advertisedAddresses?: readonly string[];
  /** Whether this host has a default route for IPv6, and none for IPv4. */
  readonly routesOnlyIpv6?: boolean;
  /** Whether this host's kubelet chooses its node IP by itself, and chooses an IPv6 address. */
  readonly kubeletPicksIpv6?: boolean;
  readonly ipForward: boolean;
  readonly ip6Forward: boolean;
  readonly ports: readonly PortFacts[];
  readonly peers: readonly PeerFacts[];
  readonly clockSynchronized: Inspected<boolean>;
  readonly disk: Inspected<DiskFacts>;
  readonly certificates: Inspected<readonly CertificateFacts[]>;
  /** The unit as systemd would read it, drop-ins appended; null where it is not installed. */
  readonly unit: { readonly path: string; readonly text: string } | null;
  readonly hasSystemd: boolean;
  /** In the pod of `holdfast manifest`, where the kubelet replaces systemd. */
  readonly inPod?: boolean;
  readonly foreign: ForeignFacts;
  /** This host's Kubernetes API server; absent or null if none was found. */
  readonly apiServer?: ApiServerFacts | null;
  /**
   * What `doctor` has found about steering around dead nodes; absent or null without a connection
   * to Kubernetes.
   */
  readonly deadNodes?: Inspected<DeadNodeFacts> | null;
}

export interface DeadNodeFacts {
  readonly avoids: boolean;
  readonly marks: boolean;
  /** Null if this host is no Node. */
  readonly steering: SteeringFacts | null;
  /** The Nodes of live members whose kubelet accepts no connection from this host. */
  readonly filteredKubelets: readonly string[];
  readonly nodesWithoutMember: readonly string[];
  /** Absent in a cluster without Cilium. */
  readonly cilium?: CiliumReport;
}

export interface SteeringFacts {
  readonly hasProxy: boolean;
  readonly hasCilium: boolean;
  /** Whether kube-proxy's settings can be read from its HTTP endpoint `/configz`. */
  readonly hasSettings: boolean;
  /** The error from a dry run of the nftables rules for steering; null if they would load. */
  readonly rulesError: string | null;
}

export interface ApiServerFacts {
  /** Whether the API server occasionally makes HTTP/2 clients reconnect (`--goaway-chance`). */
  readonly sendsAway: boolean;
  /**
   * The frontends whose connections are unevenly distributed over the API servers, and would even
   * out if clients reconnected. Empty if `sendsAway` is set, because clients then do reconnect.
   */
  readonly spread: readonly string[];
}

export interface GuardFacts {
  /**
   * Where the list of guards, such as the fences, comes from. `agent`: the running agent has
   * reported it. `probe`: `doctor` has tested them itself, with the capabilities of the systemd
   * unit.
   */
  readonly from: 'agent' | 'probe';
  readonly list: readonly (GuardStatus & { readonly slow?: boolean })[];
}

export interface VipFacts {
  /** The VIP is announced by a route, so ARP and NDP play no part in reaching it. */
  readonly isRouted?: true;
  readonly address: string;
  readonly interface: string | null;
  /** Why this host cannot hold it; null if it can. */
  readonly problem: string | null;
  /** The MACs of other hosts that reply to a probe for it; unknown if no probe could be sent. */
  readonly answering: Inspected<readonly string[]>;
  /**
   * The settings under `net.ipv4.conf` or `net.ipv6.conf` that are in effect on the VIP's
   * interface. Each is the stronger of the interface's own value and that of `all`.
   */
  readonly sysctls: Readonly<Record<string, number>>;
  /** Other interfaces through which this host replies to some of the VIP's clients. */
  readonly otherWays?: readonly string[];
  /**
   * The interface through which this host replies to clients behind a router. Set only if that is
   * not the VIP's interface.
   */
  readonly replyLink?: string | undefined;
  /** Whether the VIP's interface has no address of the VIP's IP family apart from VIPs. */
  readonly isOnlyAddress?: boolean;
  /** The VIP is in a subnet of its interface. */
  readonly isInSubnet?: boolean;
}

export interface PortFacts {
  readonly port: number;
  readonly what: string;
  readonly listeners: readonly { readonly address: string; readonly program: string | null }[];
}

export interface PeerFacts {
  readonly name: string;
  readonly address: string;
  /** Why the port could not be connected; null where it could. */
  readonly problem: string | null;
}

export interface DiskFacts {
  readonly path: string;
  readonly freeBytes: number;
  /** The median and the longest duration of a few test writes, each followed by fdatasync. */
  readonly fsyncMs: { readonly median: number; readonly max: number };
}

export interface CertificateFacts {
  readonly isCa?: boolean;
  readonly what: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}

export interface ForeignFacts {
  /** Base chains that are not ours, with their hook and policy. */
  readonly chains: Inspected<readonly BaseChain[]>;
  /** The input chains that accept the member port and the frontends, as `FAMILY TABLE NAME`. */
  readonly openChains?: readonly string[];
  /**
   * For each interface with a VIP, how many eBPF programs other software has attached to it with
   * TCX, the kernel's hook for traffic control.
   */
  readonly programs: Inspected<readonly { readonly interface: string; readonly count: number }[]>;
  /** VIPs that another program has configured on this host, with their interface. */
  readonly addresses: readonly {
    readonly address: string;
    readonly interface: string;
    /** What to do about it. */
    readonly remedy?: string;
  }[];
  /** Network configuration files that contain a VIP. */
  readonly files?: readonly { readonly address: string; readonly file: string }[];
  /** Firewall files that contain our tables. */
  readonly savedTables?: readonly SavedTables[];
  /** Programs that also manage VIPs: `keepalived`, `kube-vip`. */
  readonly otherVipManagers: readonly string[];
}
