/**
 * The messages between Raft cores. The RPC codec validates their shape, bounds and sender.
 *
 * A *promise* is a follower's commitment to the leader not to vote for a time E after a heartbeat.
 * The leader's lease rests on these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */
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

/**
 * A former leader's statement that it has given up the VIP, which cancels the promises made to it
 * in that term (rule R8). It never expires.
 */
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
  /**
   * The candidate's priority. It affects election timers and ties between pre-votes, but never a
   * real vote, because a candidate with a low priority may be the only one that can win.
   */
  readonly priority: number;
}

/** The most checksums that a {@link LogPosition} or an append may carry. */
export const MAX_CHECKSUMS = 16;

/**
 * A place in a log. It has checksums too, because after a member's disk was restored, two logs can
 * have different entries with the same index and term.
 */
export interface LogPosition extends EntryId {
  /** The checksums of the last entries up to this position, newest first. */
  readonly checksums: readonly number[];
}

/**
 * What a member tells the leader about its log in every reply, so that the leader can detect a disk
 * that was restored to an earlier state. The Raft core ignores it; see cluster/history.
 */
export interface HistoryReport {
  /**
   * Normally the member's last committed entry. If the member has found an entry of its own that
   * contradicts the leader's log, it reports that entry instead.
   */
  readonly position: LogPosition;
  /** The member's current term. */
  readonly term: Term;
  /** Whether the member lacks entries that it has acknowledged to this leader. */
  readonly isIncomplete: boolean;
  /**
   * Whether the member has accepted a {@link DivergenceNotice}, a leader's message that their logs
   * contradict each other. The member then keeps its log, but takes no further part in the cluster.
   */
  readonly isExcluded: boolean;
  /**
   * Whether the member rejects the {@link DivergenceNotice} of the leader that gets this report. It
   * does so if too few members support that leader, whose own log may then be the restored one.
   */
  readonly disputes?: boolean;
}

interface Reply extends Envelope {
  readonly history?: HistoryReport;
}

export interface VoteReply extends Reply {
  readonly type: 'vote-reply' | 'pre-vote-reply';
  readonly granted: boolean;
  /** The voter's remaining promise to an older leader; 0 for none (rules R1, R4). */
  readonly promiseRemainingMs: Millis;
  /** In a granted vote: the voter has had no leader for at least this long. Omitted if it is 0. */
  readonly leaderlessMs?: Millis;
}

export interface Append extends Envelope {
  readonly type: 'append';
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  /** The checksums of the last entries up to `prevIndex`, newest first. The core ignores them. */
  readonly prevChecksums?: readonly number[];
  readonly entries: readonly Entry[];
  readonly commit: Index;
}

export interface AppendReply extends Reply {
  readonly type: 'append-reply';
  /** If accepted, the last index known to match. If rejected, the append's `prevIndex`. */
  readonly index: Index;
  readonly rejected: boolean;
  /** If rejected: the last position at which the logs may match. */
  readonly hintIndex: Index;
  readonly hintTerm: Term;
}

/** The most entries in each list of a {@link GrantRequest}. */
export const MAX_REFUSALS = 512;

/** What a member has seen of its node's service proxy. See cluster/grants/forwarding.ts. */
export interface ProxyReport {
  readonly health: string;
  /** VIPs that have an endpoint on this node, although the service proxy knows of none. */
  readonly unserved: readonly string[];
}

/**
 * A member's request for a grant, carried by its heartbeat ack. The Raft core ignores it; see
 * cluster/grants.
 */
export interface GrantRequest {
  /** Identifies the requesting process. */
  readonly incarnation: number;
  /** When the request was made, on the member's clock. */
  readonly askedAt: Millis;
  readonly applied: Index;
  /** Addresses and pools that the member cannot hold. */
  readonly refuses: readonly string[];
  readonly proxy?: ProxyReport | undefined;
  /**
   * The pools for which this member is a worse choice of holder, because it lacks some of the
   * pool's BGP sessions, or because the pool's gateway does not answer it. A pool stays in the list
   * for a while after it has recovered; see `RouteRank.asSuccessor`.
   */
  readonly poolRanks?: readonly PoolRank[];
  /**
   * Whether the member's service proxy tracks connections in a conntrack table that the agent can
   * read: netfilter's, or Cilium's own. Undefined if that is not known.
   */
  readonly usesConntrack?: boolean | undefined;
  readonly vips?: VipReport | undefined;
}

/** What a member reports about its Service VIPs. It is omitted while all lists are empty. */
export interface VipReport {
  /**
   * VIPs that are assigned to the member, but that another Holdfast cluster serves at present. This
   * happens in a pool that two clusters share.
   */
  readonly standingBy: readonly string[];
  /** VIPs that the member held earlier and still has connections to. */
  readonly connected: readonly string[];
  /**
   * VIPs that the member held earlier and has no connections to. The new holder need not pass
   * packets for them on to this member, which might only drop them.
   */
  readonly unused?: readonly string[];
  /**
   * VIPs that the member holds and that pods use as their source address (egress), but that are on
   * a different interface than the default route.
   */
  readonly bypassed?: readonly string[];
  /** Held VIPs whose egress rules could not be installed. */
  readonly untranslated?: readonly string[];
}

/**
 * Instructions about Service VIPs that the leader adds to a heartbeat. Members normally learn what
 * to do from the Raft log, but a full disk, for example, stops the log while heartbeats go on. See
 * cluster/grants/notices.ts.
 */
export interface GrantNotice {
  /**
   * The situation that the notice is about:
   * - `stalled`: the leader cannot commit the move of a Service VIP.
   * - `behind`: the member has not applied an entry that takes VIPs away from it.
   * - `returned`: a former holder of the member's VIPs is back after a silence, and may have drawn
   *   clients to itself. The member must announce the VIPs in `keep` again.
   */
  readonly kind: string;
  /**
   * With `behind`, the VIPs that the member may keep, because no other member has taken them over.
   * With `returned`, the VIPs to announce again.
   */
  readonly keep: readonly string[];
}

export interface PoolRank extends RouteRank {
  /** Names the pool and the address family that this rank is for. */
  readonly subject: string;
  /**
   * Whether the pool's addresses are in a subnet of the member. As their holder it would also
   * answer ARP or NDP, so clients on that link could reach it without BGP.
   */
  readonly isOnLink?: boolean | undefined;
}

/**
 * The leader's permission to hold Service VIPs for `lengthMs`. A heartbeat carries it.
 * `incarnation` and `askedAt` are copied from the request that it answers.
 */
export interface Grant extends Pick<GrantRequest, 'incarnation' | 'askedAt'> {
  readonly lengthMs: Millis;
}

export interface Heartbeat extends Envelope {
  readonly type: 'heartbeat';
  /**
   * The heartbeat's number, which increases within a term. The ack repeats it, so the leader can
   * look up on its own clock when it sent the heartbeat, and needs no time from the follower.
   */
  readonly round: number;
  /** E: for how long the receiver is asked to promise not to vote (rule R3). */
  readonly promiseMs: Millis;
  readonly commit: Index;
  readonly grant?: Grant;
  readonly notice?: GrantNotice;
  /**
   * Asks voters to run their standby threads, which renew the lease while the main thread is busy.
   * The Raft core ignores it.
   */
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

/** The most members that `backers` in a {@link DivergenceNotice} may list. */
export const MAX_BACKERS = 16;

/**
 * A leader's answer to a {@link HistoryReport} which shows that the member's log and its own have
 * diverged, as after the restore of a disk. The Raft core ignores it.
 */
export interface DivergenceNotice extends Envelope {
  readonly type: 'divergence';
  readonly report: HistoryReport;
  /**
   * The members that support the sending leader: the leader itself, and those that can vote for no
   * other leader. The receiver accepts the notice only if they outnumber the remaining voters,
   * because the sender may itself be the one whose disk was restored.
   */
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
