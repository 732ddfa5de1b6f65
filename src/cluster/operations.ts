/**
 * The cluster's API for operators, joiners and peers. It has three implementations: the node, the
 * gRPC client, and the forwarder that sends leader-only operations to the leader.
 *
 * Every method rejects with an OperatingError whose code is stable; `not-leader` carries
 * `facts.leader = { id, name, address } | null`.
 */

import type { FindingsReport } from './findings/host-reports.ts';
import type { KubernetesOperations } from './kubernetes.ts';
import type { LinkTestOperations } from './link-test.ts';
import type { ServiceProbeOperations } from './service-probes.ts';
import type { StatusDocument } from './status/document.ts';
import type { ObservationReport } from './status/observations.ts';

export interface ApplySpecRequest {
  /** The spec document as parsed YAML or JSON. */
  readonly document: unknown;
  readonly dryRun: boolean;
  /**
   * Confirms a change that is refused without confirmation, such as removing a VIP or the last
   * backend.
   */
  readonly yes: boolean;
}

export interface ApplySpecResult {
  readonly revision: number;
  readonly changed: boolean;
  /** One line per difference: `+ vips[10.0.0.101].address: …`, `- …`, `~ path: old → new`. */
  readonly changes: readonly string[];
  /** Side effects that the differences do not show. Absent if there are none. */
  readonly warnings?: readonly string[];
}

/** The spec document with all defaults, ready to be written as YAML or JSON. */
export type SpecDocument = Readonly<Record<string, unknown>>;

export interface CreateTokenRequest {
  readonly ttlMs: number;
  /** The number of joins allowed; null for unlimited. */
  readonly uses: number | null;
  readonly description: string;
  /** A token chosen by the operator, for unattended installs; null to generate one. */
  readonly token: string | null;
}

export interface CreatedToken {
  readonly token: string;
  readonly id: string;
  readonly expires: string;
  readonly caHash: string;
  readonly joinCommand: string;
}

export interface TokenInfo {
  readonly id: string;
  readonly expires: string;
  readonly usesLeft: number | null;
  readonly description: string;
}

export interface AdmitRequest {
  readonly token: string;
  readonly name: string;
  /** The `host:port` at which peers will reach the joiner. */
  readonly address: string;
  readonly role: 'voter' | 'witness' | 'speaker';
  /** PEM certificate request, signed with the joiner's own key. */
  readonly csr: string;
  readonly version: string;
  readonly formatVersion: number;
  /** The name of a lost member that the joiner replaces atomically. */
  readonly replace: string | null;
}

export interface AdmitResult {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly nodeId: string;
  readonly certificate: string;
  readonly caCertificate: string;
  /** PEM; only for voters. */
  readonly caKey: string | null;
  readonly vips: readonly {
    readonly address: string;
    readonly interface: string | null;
    readonly announce?: string;
  }[];
  /** The peers that the joiner trusts until it receives the leader's first snapshot. */
  readonly members: readonly AdmittedPeer[];
  /**
   * True if a host with this name and key had been admitted before, so that no member was added.
   */
  readonly already: boolean;
  /** Whether the cluster has never had a healthy API server, as far as the leader knows. */
  readonly awaitsFirstServer?: boolean;
  /** The state format that every member supports. */
  readonly formatVersion: number;
}

export interface AdmittedPeer {
  readonly id: string;
  readonly name: string;
  readonly address: string;
  readonly publicKeyHash: string;
}

/** What a member reports about itself at startup and after each change. */
export interface SelfReport {
  readonly nodeId: string;
  readonly version: string;
  readonly formatVersion: number;
  readonly address: string;
  /** RFC 3339. */
  readonly certExpires: string;
  /** MACs of its VIP interfaces, so that peers can tell members from other hosts. */
  readonly macs: readonly string[];
  /**
   * Those of `macs` that the `relay` data path does not use: the MACs of interfaces that only pools
   * use, and of the ports of bonds.
   */
  readonly poolMacs?: readonly string[];
}

export interface MemberRemoveRequest {
  readonly name: string;
  readonly force: boolean;
}

export interface PromotedMember {
  readonly promoted: string;
  /** False if it was already a voter. */
  readonly changed: boolean;
  /** The resulting number of voters. */
  readonly voters: number;
  /** Warnings for the operator, for example that the number of voters is now even. */
  readonly warnings: readonly string[];
}

/** An operator's settings for a member; null leaves a field unchanged. */
export interface MemberSetRequest {
  readonly name: string;
  /** Higher is preferred as leader; 0 is normal. */
  readonly priority: number | null;
  /** The new `host:port` of a member that has moved. */
  readonly address: string | null;
  /** A drained member votes, and holds only the Service VIPs that no other member can serve. */
  readonly draining: boolean | null;
  /** Drain it even if that takes a VIP down, because no other member can hold the VIP. */
  readonly force: boolean;
}

/** A Service VIP that stays on a drained member. */
export interface KeptVip {
  readonly address: string;
  /** `namespace/name`. */
  readonly services: readonly string[];
}

export interface MemberSetResult {
  readonly name: string;
  readonly changed: boolean;
  /** Absent rather than empty. */
  readonly keptVips?: readonly KeptVip[];
}

/** The replicated state at one index, encoded as in a Raft snapshot. */
export interface SavedSnapshot {
  readonly index: number;
  readonly term: number;
  readonly state: Uint8Array;
}

export interface CertificateInfo {
  readonly name: string;
  readonly nodeId: string;
  readonly expires: string | null;
}

export interface RotateCaRequest {
  /** PEM of the new CA. Its key stays on the host that created it until voters fetch it. */
  readonly certificate: string;
  readonly hash: string;
  /** Hash of the CA that is replaced. */
  readonly replaces: string;
}

/** A member's request about the CA with this hash. */
export interface MemberCaRequest {
  readonly nodeId: string;
  readonly hash: string;
}

export interface CaStatus {
  readonly caHash: string;
  /**
   * True if a member was removed after the latest CA rotation began. That host may still have the
   * current CA's key.
   */
  readonly memberRemoved: boolean;
  readonly members: readonly {
    readonly name: string;
    /** Whether the member has switched to the CA whose hash is `caHash`. */
    readonly current: boolean;
    readonly reachable: boolean;
  }[];
}

export interface Verdict {
  readonly ok: boolean;
  readonly reason: string;
}

/** Whether a voter could hold the VIP; `code` is one of reasons.ts, or empty. */
export interface VoterCheck {
  readonly eligible: boolean;
  readonly reason: string;
  readonly code: string;
}

/** Selects a page of a member's event log: the last one unless a position is given. */
export interface EventsRequest {
  /** A member's name; null for the receiving node. */
  readonly member: string | null;
  /** The page that starts at this position. */
  readonly after: number | null;
  /** The page that ends at this position. */
  readonly before: number | null;
}

/** A page of one member's event log; see events/record.ts. */
export interface EventsPage {
  /** Whole lines of JSON. */
  readonly lines: Uint8Array;
  /** Positions in the event log, which remain valid when old events are dropped. */
  readonly start: number;
  readonly end: number;
  /** Whether there are more pages in the requested direction. */
  readonly hasMore: boolean;
  /** The member's clock at the time of the reply. */
  readonly wallNowMs: number;
}

/** Which connections one member should close, so that clients reconnect and are rebalanced. */
export interface RebalanceRequest {
  /** A member's name; null for the receiving node. */
  readonly member: string | null;
  readonly frontend: string;
  /**
   * The overloaded backends, each with the most connections to it that may be closed. If the list
   * is empty, the member only counts its connections.
   */
  readonly surplus: readonly { readonly server: string; readonly connections: number }[];
  /** A connection is closed only if it has been idle for this long. */
  readonly silentMs: number;
}

/** One member's connections to one backend. */
export interface Carried {
  readonly server: string;
  /** The number of connections before this request closed any. */
  readonly connections: number;
  readonly ended: number;
}

export interface ServiceMoves {
  /**
   * True if no move was planned or made, because VIPs are still moving or a member has yet to
   * report.
   */
  readonly isBusy: boolean;
  /** All moves that are needed to even out the members' VIPs, including those that have begun. */
  readonly moves: readonly {
    readonly address: string;
    readonly from: string;
    readonly to: string;
  }[];
}

export interface StatusRequest {
  readonly linearizable: boolean;
  /** List every Service VIP instead of the first few. */
  readonly allServices?: boolean;
  /**
   * If set, the reply may omit the backends of all frontends except those with the data path
   * `relay`. Members set it when they ask each other, because decoding all backends of a large spec
   * would block the agent and delay the renewal of its lease.
   */
  readonly brief?: boolean;
}

export interface Operations
  extends KubernetesOperations,
    ServiceProbeOperations,
    LinkTestOperations {
  status(options: StatusRequest): Promise<StatusDocument>;
  getSpec(options: { readonly local: boolean }): Promise<SpecDocument>;
  applySpec(request: ApplySpecRequest): Promise<ApplySpecResult>;
  createToken(request: CreateTokenRequest): Promise<CreatedToken>;
  listTokens(): Promise<readonly TokenInfo[]>;
  revokeToken(id: string): Promise<void>;
  removeMember(request: MemberRemoveRequest): Promise<{ readonly removed: string }>;
  /** Promotes a learner now, without waiting for an odd number of voters. */
  promoteMember(name: string): Promise<PromotedMember>;
  setMember(request: MemberSetRequest): Promise<MemberSetResult>;
  /** Whether `name` (null: the receiving node) can stop without losing the quorum or the VIP. */
  canStop(name: string | null): Promise<Verdict>;
  /**
   * Asks the leader for permission to stop the named member's agent now. Once one member has the
   * permission, the same request is refused for other members until the first has handed over.
   */
  requestStopTurn(request: { readonly name: string }): Promise<Verdict>;
  /**
   * The leader calls this on a voter, and the reply says whether the voter could hold the VIP. If
   * `hasTurn` is true, the voter first notes that it has been allowed to stop its agent. If it is
   * false, the voter first tests its disk.
   */
  checkVoter(request: { readonly hasTurn: boolean }): Promise<VoterCheck>;
  /** Transfers leadership and the VIP; null picks the best successor. Resolves with the leader. */
  transfer(to: string | null): Promise<{ readonly leader: string }>;
  listCertificates(): Promise<readonly CertificateInfo[]>;
  /** Renews the receiving node's certificate. */
  renewCertificate(): Promise<CertificateInfo>;
  caStatus(): Promise<CaStatus>;
  /** Starts a CA rotation; the members complete it on their own. */
  rotateCa(request: RotateCaRequest): Promise<void>;
  /** For voters only: the PEM key of the current CA. */
  fetchCaKey(request: MemberCaRequest): Promise<{ readonly key: string }>;
  /** For peers only: a member reports that it has switched to the CA with the given hash. */
  confirmCa(request: MemberCaRequest): Promise<void>;
  /** The replicated state as applied on the receiving node. Needs no quorum. */
  saveSnapshot(): Promise<SavedSnapshot>;
  /** A member's event log. Needs no quorum. */
  readEvents(request: EventsRequest): Promise<EventsPage>;
  /** Counts a member's connections of a frontend, and closes some idle ones. Needs no quorum. */
  rebalance(request: RebalanceRequest): Promise<readonly Carried[]>;
  /** Moves the next batch of Service VIPs towards an even spread. */
  rebalanceServices(request: { readonly dryRun: boolean }): Promise<ServiceMoves>;
  /** For joiners, through the join service only. */
  admit(request: AdmitRequest): Promise<AdmitResult>;
  /** For peers only. */
  report(report: SelfReport): Promise<void>;
  /** For peers only: reports whether a member reaches the VIPs. */
  observe(report: ObservationReport): Promise<void>;
  /** For peers only: reports a member's own faults, for the status of all members. */
  reportFindings(report: FindingsReport): Promise<void>;
  /**
   * For peers only: signs a member's renewed certificate. The key in the request must be the one
   * that the cluster has on record for that member.
   */
  signCertificate(request: {
    readonly nodeId: string;
    readonly csr: string;
  }): Promise<{ readonly certificate: string }>;
}
