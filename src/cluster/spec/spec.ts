/**
 * The replicated cluster spec, after validation and with all defaults. See parse.ts for its input.
 */

import type { Timing } from '../../raft/types.ts';
import type { MemberRepairSpec } from './member-repair.ts';
import type { PoolSelection } from './pool-selection.ts';
import type { Announcement, RoutingSpec } from './routing.ts';

export type TimingProfile = 'auto' | 'lan' | 'balanced' | 'wan';

export interface VipSpec extends Announcement {
  readonly address: string;
  /** A selector (base/interface-selector.ts); null for "the interface of the VIP's subnet". */
  readonly interface: string | null;
  /**
   * What the holder does when a host outside the cluster uses the address: `defend` announces the
   * VIP again, and `yield` releases it for a while.
   */
  readonly onConflict: 'defend' | 'yield';
  /** The address is leased from a DHCP server, and is held only while that lease lasts. */
  readonly dhcp?: { readonly clientId: string };
  /**
   * The DNS name that `address` was resolved from. If the name later resolves to another address,
   * that is reported, and the VIP stays as it is.
   */
  readonly dnsName?: string;
  /**
   * The Services that share this VIP, on ports that no frontend uses, as `namespace/name`. Absent
   * rather than empty.
   */
  readonly services?: readonly string[];
}

export interface StaticBackend {
  readonly address: string;
  readonly port: number;
  readonly weight: number;
  readonly draining: boolean;
  /** A backup gets connections only while no regular backend can. The field is omitted if false. */
  readonly backup?: boolean;
  /**
   * How packets reach the backend. `masquerade` uses NAT. With the other two, the backend replies
   * directly to the client: `direct` forwards to its MAC address, and `tunnel` through an IP
   * tunnel.
   */
  readonly mode: 'masquerade' | 'direct' | 'tunnel';
}

/** Paths of files on each host; their content is never replicated. */
export interface CredentialsSpec {
  readonly certFile?: string;
  readonly keyFile?: string;
  readonly tokenFile?: string;
}

export interface HealthCheckSpec extends CredentialsSpec {
  readonly type: 'tcp' | 'http' | 'https' | 'none';
  /** The Host header, and the default of `serverName`. Absent: the backend's address and port. */
  readonly host?: string;
  /** Probed instead of each backend's own port. */
  readonly port?: number;
  /** Whether probes send the frontend's PROXY header. If absent, they do unless `port` is set. */
  readonly proxyProtocol?: boolean;
  readonly path: string;
  readonly intervalMs: number;
  readonly timeoutMs: number;
  readonly rise: number;
  readonly fall: number;
  readonly expectStatus: number;
  /** The CA file on each host. */
  readonly caFile: string | null;
  /**
   * Verify against each host's trust store. With neither this nor `caFile`, nothing is verified.
   */
  readonly systemTrust: boolean;
  /** The name for SNI and verification; null for the address. */
  readonly serverName: string | null;
}

export interface TlsTrustSpec {
  readonly caFile: string | null;
  readonly systemTrust: boolean;
  readonly serverName: string | null;
}

/** The TLS settings of the `http` data path. */
export interface HttpSpec {
  /** Paths on each host; null if clients use plain HTTP. */
  readonly tls: { readonly certFile: string; readonly keyFile: string } | null;
  /** Null if backends use plain HTTP. */
  readonly backendTls: TlsTrustSpec | null;
  /**
   * The operator's consent to terminating TLS in front of the Kubernetes API, which keeps client
   * certificates from reaching the API servers.
   */
  readonly terminateKubernetesApi: boolean;
}

export interface FrontendSpec {
  readonly name: string;
  /** Address of one of the VIPs. */
  readonly vip: string;
  readonly port: number;
  readonly protocol: 'tcp' | 'udp';
  readonly dataPath: 'auto' | 'relay' | 'nftables' | 'ipvs' | 'proxy' | 'http' | 'none';
  readonly scheduler: 'round-robin' | 'weighted' | 'least-connections' | 'source-hash';
  /** `local`: new connections go to the holder's own backend while it is eligible. */
  readonly prefer: 'any' | 'local';
  /** The version of the PROXY protocol header that is sent to backends; absent for no header. */
  readonly proxyProtocol?: 'v1' | 'v2';
  /** CIDRs of the only clients to serve. Never empty. */
  readonly allowedSources?: readonly string[];
  readonly backends: {
    /** Every member except witnesses and speakers is a backend on this port; null for none. */
    readonly members: { readonly port: number } | null;
    /** Names of members that take no new connection. */
    readonly drainedMembers: readonly string[];
    readonly static: readonly StaticBackend[];
    /** Use all healthy backups instead of the first. Absent rather than false. */
    readonly allBackups?: boolean;
  };
  readonly healthCheck: HealthCheckSpec;
  /** For the `http` data path only; null if unset. */
  readonly http: HttpSpec | null;
}

export const quorumLossPolicies = ['keep', 'release'] as const;
export type QuorumLossPolicy = (typeof quorumLossPolicies)[number];

export const sharedRoles = ['primary', 'standby'] as const;
export type SharedRole = (typeof sharedRoles)[number];

/** Addresses for Services of type LoadBalancer. */
export interface PoolSpec extends Announcement, PoolSelection {
  readonly name: string;
  /** CIDRs, and ranges written as `FIRST-LAST`. */
  readonly addresses: readonly string[];
  /**
   * The namespaces whose Services may use the pool. If this is empty and there are no
   * `namespaceSelectors`, all namespaces may.
   */
  readonly namespaces: readonly string[];
  /** As {@link VipSpec.interface}. */
  readonly interface: string | null;
  /**
   * Used instead of `interface` when there are two or more selectors. A holder answers on each of
   * these interfaces that its host has.
   */
  readonly interfaces?: readonly string[];
  /**
   * The routers through which replies go to clients in other subnets, one for each IP family
   * (pool-gateway.ts).
   */
  readonly gateway?: readonly string[];
  /** If false, a Service gets an address here only if it requests this pool or that address. */
  readonly autoAssign: boolean;
  /** Each address is leased from a DHCP server, and `addresses` is empty. */
  readonly dhcp?: true;
  /** Services may have their ports forwarded by the UPnP gateway. */
  readonly upnp?: true;
  /**
   * Whether the pool's VIPs stay up without a quorum. If absent, nobody has chosen a policy, and
   * the pool behaves as with `release`.
   */
  readonly onQuorumLoss?: QuorumLossPolicy;
  /** The holder spreads the connections of `Local` Services over the nodes with endpoints. */
  readonly spread?: true;
  /** Turns the Service probe off. */
  readonly probe?: false;
  /** The leader does not move its VIPs to even out the members. */
  readonly rebalance?: false;
  /** Pods may not connect out from its VIPs. */
  readonly egress?: false;
  /**
   * Set if another Holdfast cluster serves the same addresses. The value is the role that our own
   * cluster has in the pair.
   */
  readonly shared?: SharedRole;
  /** Copied from an AddressPool, and not part of the spec document (ownership.ts). */
  readonly owner?: 'kubernetes';
  /**
   * The pool's AddressPool resource was deleted. The pool remains only for the addresses that
   * Services still use, and may overlap other pools.
   */
  readonly deleted?: true;
}

export interface Spec extends RoutingSpec {
  readonly timing: TimingProfile | Timing;
  readonly vips: readonly VipSpec[];
  readonly frontends: readonly FrontendSpec[];
  /** Absent rather than empty. */
  readonly pools?: readonly PoolSpec[];
  /** Absent for the default. */
  readonly memberRepair?: MemberRepairSpec;
}

/** A spec with the log index at which it was applied. */
export interface VersionedSpec {
  readonly clusterName: string;
  readonly revision: number;
  readonly spec: Spec;
}
