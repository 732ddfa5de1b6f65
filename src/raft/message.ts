/** The messages between Raft cores. The RPC codec validates their shape, bounds and sender. */
import type {
  Eligibility,
  Entry,
  EntryId,
  Index,
  Millis,
  NodeId,
  RouteRank,
  Snapshot,
  Term,
} from './types.ts';

interface Envelope {
  readonly from: NodeId;
  readonly to: NodeId;
  /** The sender's term. A pre-vote and its grant carry the proposed term instead. */
  readonly term: Term;
}

/** A former leader's statement that it has released the VIP (rule R8). Never expires. */
export interface Release {
  readonly term: Term;
  readonly leader: NodeId;
}

export interface VoteRequest extends Envelope {
  readonly type: 'vote' | 'pre-vote';
  readonly lastIndex: Index;
  readonly lastTerm: Term;
  /** The newest release that the candidate knows of. It cancels promises to that leader. */
  readonly release: Release | null;
  /** Affects timers and pre-vote ties, but no vote: the candidate may be the only viable one. */
  readonly priority: number;
}

/** Bounds the checksums of a {@link LogPosition} and of an append. */
export const MAX_CHECKSUMS = 16;

/** A place in a log, identified by its content too. */
export interface LogPosition extends EntryId {
  /** Of the entries up to there, newest first. */
  readonly checksums: readonly number[];
}

/** Carried by every reply. The Raft core ignores it; see cluster/history. */
export interface HistoryReport {
  /** The member's last committed entry, or one that contradicts the leader's. */
  readonly position: LogPosition;
  /** Its current term. */
  readonly term: Term;
  /** It lacks entries that it has acknowledged to this leader. */
  readonly isIncomplete: boolean;
  /** It has had a {@link DivergenceNotice}, and keeps its log. */
  readonly isExcluded: boolean;
  /** It does not obey the receiver's notice. Absent in 0.10.0, which obeys any. */
  readonly disputes?: boolean;
}

interface Reply extends Envelope {
  /** Absent before 0.10.0. */
  readonly history?: HistoryReport;
}

export interface VoteReply extends Reply {
  readonly type: 'vote-reply' | 'pre-vote-reply';
  readonly granted: boolean;
  /** The voter's remaining promise to an older leader; 0 for none (rules R1, R4). */
  readonly promiseRemainingMs: Millis;
  /** In a granted vote: how long the voter has had no leader, at least. Absent rather than 0. */
  readonly leaderlessMs?: Millis;
}

export interface Append extends Envelope {
  readonly type: 'append';
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  /** As in a {@link LogPosition} at `prevIndex`. The Raft core ignores them. */
  readonly prevChecksums?: readonly number[];
  readonly entries: readonly Entry[];
  readonly commit: Index;
}

export interface AppendReply extends Reply {
  readonly type: 'append-reply';
  /** Accepted: the last index known to match. Rejected: the `prevIndex` that did not. */
  readonly index: Index;
  readonly rejected: boolean;
  /** If rejected: the last position at which the logs may match. */
  readonly hintIndex: Index;
  readonly hintTerm: Term;
}

/** Bounds the lists in a {@link GrantRequest}. */
export const MAX_REFUSALS = 512;

/** What a member has seen of its node's service proxy. See cluster/grants/forwarding.ts. */
export interface ProxyReport {
  readonly health: string;
  /** VIPs with an endpoint on this node for which the proxy has none. */
  readonly unserved: readonly string[];
}

/** Carried by a heartbeat ack. The Raft core ignores it; see cluster/grants. */
export interface GrantRequest {
  /** Identifies the requesting process. */
  readonly incarnation: number;
  /** On the member's clock. */
  readonly askedAt: Millis;
  readonly applied: Index;
  /** Addresses and pools that the member cannot hold. */
  readonly refuses: readonly string[];
  readonly proxy?: ProxyReport | undefined;
  /** Omits the pools for which the member has the best rank. */
  readonly poolRanks?: readonly PoolRank[];
  /** Whether its service proxy keeps connections in netfilter's table, if that is known. */
  readonly usesConntrack?: boolean | undefined;
  readonly vips?: VipReport | undefined;
}

/** Omitted while all lists are empty. */
export interface VipReport {
  /** Shared VIPs that are assigned to the member, and that another cluster serves. */
  readonly standingBy: readonly string[];
  /** VIPs that it held earlier and still has connections to. */
  readonly connected: readonly string[];
  /** VIPs that it held earlier, has no connections to, and whose packets it may drop. */
  readonly unused?: readonly string[];
  /** Held VIPs with egress whose interface is not that of the default route. */
  readonly bypassed?: readonly string[];
  /** Held VIPs whose egress rules could not be installed. */
  readonly untranslated?: readonly string[];
}

/** See cluster/grants/notices.ts. */
export interface GrantNotice {
  /**
   * `stalled`: the leader cannot commit a move. `behind`: the member has missed a revocation.
   * `returned`: a former owner is back, and `keep` names the VIPs to announce again.
   */
  readonly kind: string;
  /** With `behind`, the VIPs that no other member has taken over. */
  readonly keep: readonly string[];
}

export interface PoolRank extends RouteRank {
  /** A pool and an address family. */
  readonly subject: string;
  /** The addresses are in a subnet of the member, where a holder also answers ARP or NDP. */
  readonly isOnLink?: boolean | undefined;
}

/** Carried by a heartbeat, and identifies the request that it answers. */
export interface Grant extends Pick<GrantRequest, 'incarnation' | 'askedAt'> {
  readonly lengthMs: Millis;
}

export interface Heartbeat extends Envelope {
  readonly type: 'heartbeat';
  /** Increases within a term. The ack returns it, so only the leader's clock is needed. */
  readonly round: number;
  /** E of this round (rule R3). */
  readonly promiseMs: Millis;
  readonly commit: Index;
  readonly grant?: Grant;
  readonly notice?: GrantNotice;
  /** Asks voters to run their standby threads; the Raft core ignores it. */
  readonly wantsStandby?: true;
}

export interface HeartbeatReply extends Reply {
  readonly type: 'heartbeat-reply';
  readonly round: number;
  readonly eligibility: Eligibility;
  readonly grantRequest?: GrantRequest;
}

export interface InstallSnapshot extends Envelope {
  readonly type: 'snapshot';
  readonly snapshot: Snapshot;
}

/** Tells a transfer's target to campaign at once. */
export interface TimeoutNow extends Envelope {
  readonly type: 'timeout-now';
  readonly release: Release;
}

export interface LeaseRelease extends Envelope {
  readonly type: 'lease-release';
  readonly release: Release;
}

/** Bounds the backers of a {@link DivergenceNotice}. */
export const MAX_BACKERS = 16;

/** A leader's answer to a report that is not of its history. The Raft core ignores it. */
export interface DivergenceNotice extends Envelope {
  readonly type: 'divergence';
  readonly report: HistoryReport;
  /** The sender, and the members that can vote for no other leader. Absent in 0.10.0. */
  readonly backers?: readonly NodeId[];
}

export type Message =
  | VoteRequest
  | VoteReply
  | Append
  | AppendReply
  | Heartbeat
  | HeartbeatReply
  | InstallSnapshot
  | TimeoutNow
  | LeaseRelease
  | DivergenceNotice;

export type MessageType = Message['type'];
