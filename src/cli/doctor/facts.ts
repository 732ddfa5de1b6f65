/**
 * The facts that `doctor` collects about a host, before evaluation. An unavailable fact carries the
 * reason instead of a value.
 */
import type { GuardStatus, StatusDocument } from '../../cluster/status/document.ts';
import type { SavedTables } from '../../linux/host/firewall-files.ts';

/**
 * A value, or why it is unknown. `cause` is set if the source of the value is missing, denied
 * access, crashed or timed out.
 */
export type Found<T> =
  | { readonly value: T }
  | { readonly unknown: string; readonly cause?: 'missing' | 'refused' | 'crashed' | 'slow' };

export interface AgentFacts {
  /** This node's view; null before `init` and `join`. */
  readonly status: Found<StatusDocument | null>;
  /** Whether this node's agent is running, even if it did not respond. */
  readonly agentRuns: boolean;
  /** Why a running agent did not respond; otherwise null. */
  readonly agentError?: string | null;
  /**
   * Why this host's agent stays out of the cluster, as when its disk is a copy, and the remedy;
   * null if it takes part.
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
  readonly lockableBytes: Found<number | null>;
  readonly kernelRelease: string;
  readonly vips: readonly VipFacts[];
  readonly conntrack: {
    readonly count: number;
    readonly max: number;
    /** The conntrack timeout of an idle established connection. */
    readonly establishedSeconds: number;
  } | null;
  /** The sysctls that `strictARP` sets; absent unless kube-proxy is in IPVS mode. */
  readonly kubeIpvsArp?: { readonly ignore: number; readonly announce: number };
  /** Why this host cannot forward outside clients to other nodes' pods, or null. */
  readonly podBridge?: string | null;
  /** An interface whose subnet contains another member. */
  readonly sharedLan?: string | undefined;
  /** A kubelet runs that picks an IPv6 node IP by itself. */
  readonly kubeletPicksIpv6?: boolean;
  readonly ipForward: boolean;
  readonly ip6Forward: boolean;
  readonly ports: readonly PortFacts[];
  readonly peers: readonly PeerFacts[];
  readonly clockSynchronized: Found<boolean>;
  readonly disk: Found<DiskFacts>;
  readonly certificates: Found<readonly CertificateFacts[]>;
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
  readonly deadNodes?: Found<DeadNodeFacts> | null;
}

export interface DeadNodeFacts {
  readonly avoids: boolean;
  readonly marks: boolean;
  /** Null if this host is no Node. */
  readonly steering: SteeringFacts | null;
  /** The Nodes of live members whose kubelet accepts no connection from this host. */
  readonly filteredKubelets: readonly string[];
  readonly nodesWithoutMember: readonly string[];
}

export interface SteeringFacts {
  readonly hasProxy: boolean;
  readonly hasCilium: boolean;
  /** kube-proxy serves its `/configz`. */
  readonly hasSettings: boolean;
  /** The error from a dry run of the nftables rules for steering; null if they would load. */
  readonly rulesError: string | null;
}

export interface ApiServerFacts {
  /** Whether the API server occasionally makes HTTP/2 clients reconnect (`--goaway-chance`). */
  readonly sendsAway: boolean;
  /**
   * The frontends whose connections would even out if clients reconnected. Empty if `sendsAway` is
   * set.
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
  readonly answering: Found<readonly string[]>;
  /**
   * The settings under `net.ipv4.conf` or `net.ipv6.conf` that are in effect on the VIP's
   * interface. Each is the stronger of the interface's own value and that of `all`.
   */
  readonly sysctls: Readonly<Record<string, number>>;
  /** Other interfaces through which this host replies to some of the VIP's clients. */
  readonly otherWays?: readonly string[];
  /** The interface of the replies to routed clients, if it is not the VIP's. */
  readonly replyLink?: string | undefined;
  /** The VIP's interface has no address of the host itself in the same family. */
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
  /** Median and longest of some writes with fdatasync. */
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
  readonly chains: Found<readonly ForeignChain[]>;
  /** The input chains that accept the member port and the frontends, as `FAMILY TABLE NAME`. */
  readonly openChains?: readonly string[];
  /** Other programs' TCX attachments, by VIP interface. */
  readonly programs: Found<readonly { readonly interface: string; readonly count: number }[]>;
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

export interface ForeignChain {
  readonly family: string;
  readonly table: string;
  readonly name: string;
  readonly hook: string;
  readonly policy: string;
}
