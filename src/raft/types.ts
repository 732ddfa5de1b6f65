/**
 * The data types of the Raft core. Terms and indices are safe integers. They are validated where
 * they enter the process (the RPC codec and the store), and only asserted here.
 *
 * A *promise* is a follower's commitment to the leader not to vote for a time E after a heartbeat.
 * The leader's lease rests on these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */

/** A member's identity. Never reused, so a host with a wiped disk is a new member. */
export type NodeId = string;
export type Term = number;
export type Index = number;

/** A monotonic instant or a duration in ms. Instants of different hosts are never compared. */
export type Millis = number;

/** A `normal` entry is opaque to the core. A new leader's first entry is one without data. */
export type EntryType = 'normal' | 'conf-change';

export interface Entry {
  readonly index: Index;
  readonly term: Term;
  readonly type: EntryType;
  /** Opaque to the core, which uses only its size. */
  readonly data: Uint8Array;
}

export interface EntryId {
  readonly term: Term;
  readonly index: Index;
}

/** State that must be on disk before any message that depends on it is sent. */
export interface HardState {
  readonly term: Term;
  /** The candidate that this node voted for in `term`. */
  readonly vote: NodeId | null;
  readonly commit: Index;
  /**
   * The length of the longest promise that this node has acknowledged and that might still be
   * running; 0 for none. It is a duration, not a deadline. It is on disk because a restarted node
   * no longer knows when its promises end, and so waits this long before it votes (rule R2).
   */
  readonly promiseMaxMs: Millis;
}

/** The Raft configuration. `votersOutgoing` is empty except during joint consensus. */
export interface MemberConfig {
  readonly voters: readonly NodeId[];
  readonly votersOutgoing: readonly NodeId[];
  readonly learners: readonly NodeId[];
  /** Voters of the outgoing configuration that become learners when the joint one is left. */
  readonly learnersNext: readonly NodeId[];
  /** Whether the leader leaves the joint configuration automatically once it is committed. */
  readonly autoLeave: boolean;
}

export type MemberChangeType = 'add-voter' | 'add-learner' | 'remove' | 'update';

export interface MemberChange {
  readonly type: MemberChangeType;
  readonly id: NodeId;
}

/**
 * `simple` changes at most one voter. `joint` enters joint consensus, which the leader then ends
 * automatically with a `leave` entry.
 */
export interface ConfChange {
  readonly mode: 'simple' | 'joint' | 'leave';
  readonly changes: readonly MemberChange[];
}

export interface SnapshotMeta {
  readonly index: Index;
  readonly term: Term;
  readonly config: MemberConfig;
}

export interface Snapshot {
  readonly meta: SnapshotMeta;
  /** The state machine at `meta.index`, opaque to the core. */
  readonly data: Uint8Array;
}

export type Role = 'follower' | 'pre-candidate' | 'candidate' | 'leader';

/** The timing of heartbeats, promises and elections; see "Timing" in docs/design/lease.md. */
export interface Timing {
  /** The time until the next heartbeat while no quorum has acknowledged the last one. */
  readonly heartbeatMs: Millis;
  /**
   * The time until the next heartbeat once a quorum has acknowledged the last one. The default is
   * `heartbeatMs`. A longer value lets an idle host wake less often. A lost heartbeat is still
   * repeated after only `heartbeatMs`.
   */
  readonly idleIntervalMs?: Millis;
  /** E: how long a follower that acknowledges a heartbeat promises not to vote. 100 to 5,000. */
  readonly promiseMs: Millis;
  /** The election timeout is `promiseMs` plus a random time of up to `jitterMs`. */
  readonly jitterMs: Millis;
  /**
   * The longest E that the leader may switch to automatically. The default is `promiseMs`. A
   * follower must have a promise's length on disk before it makes that promise (rule R2). It stores
   * this longest length in advance, so that it can still acknowledge heartbeats if its disk is full
   * when the leader switches.
   */
  readonly longestPromiseMs?: Millis;
}

/** What the VIP's holder needs to know about the lease. Part of each Ready. */
export interface LeaseView {
  readonly role: Role;
  readonly term: Term;
  readonly leader: NodeId | null;
  /**
   * The end of the lease: until this instant, this node alone may hold the VIP. It is counted from
   * when the leader *sent* the newest heartbeat that a quorum acknowledged. It is 0 if this node is
   * not the leader, has had no heartbeat acknowledged yet, or has released the lease.
   */
  readonly deadline: Millis;
  /**
   * The leader claims no VIP before this instant. Until then, a voter that elected it may still
   * have a promise to an earlier leader, whose lease may rest on that promise (rule R4).
   */
  readonly claimNotBefore: Millis;
  /**
   * When this leader sent the newest heartbeat that a quorum acknowledged. Only the main thread's
   * heartbeats count, and not those that the standby thread sends while the main thread is busy.
   */
  readonly provenAt: Millis;
  /**
   * An instant since which no earlier leader can have had a heartbeat acknowledged by a quorum.
   * This is known because none of the voters that elected this node has had a leader since then,
   * and every quorum includes one of those voters. It is 0 unless this node is leader.
   */
  readonly leaderlessSince: Millis;
  /** Rule R5: an entry of this term is committed and was handed out to be applied. */
  readonly ownTermCommitted: boolean;
  /** Rule R8: the lease was released, and the VIP is not claimed again in this term. */
  readonly released: boolean;
  /**
   * Rule R8: the transfer's target has caught up. The driver must remove the VIP from the kernel
   * and then call `releaseLease`, which lets the target campaign.
   */
  readonly wantsRelease: boolean;
}

/** Whether this node can hold a VIP, and if not, why. Sent in each heartbeat ack. */
export interface Eligibility {
  readonly eligible: boolean;
  readonly reason: string;
  /**
   * A machine-readable form of `reason`, for the reasons that the leader acts on. The Raft core
   * ignores it.
   */
  readonly code?: string;
  /**
   * How many BGP sessions the member lacks for the control-plane VIPs. Absent once all of those
   * sessions have been up for a while.
   */
  readonly routeRank?: RouteRank;
}

/** How many BGP sessions a member lacks. Opaque to the Raft core; see cluster/route-rank.ts. */
export interface RouteRank {
  readonly current: number;
  /**
   * The number of missing sessions by which the member is judged while it holds a VIP. A session
   * that was just lost still counts as up, so that a router's restart does not move the VIP.
   */
  readonly asHolder: number;
  /**
   * The number of missing sessions by which the member is judged as a possible new holder. A
   * session that has just come up still counts as down, so that the member does not win a VIP
   * merely by being the first to reconnect.
   */
  readonly asSuccessor: number;
}

/**
 * Read access to the stable log. Synchronous, because all entries after the last snapshot are in
 * memory. As in etcd's Storage, `term` also accepts `firstIndex() - 1`.
 */
export interface LogReader {
  initialState(): { readonly hard: HardState; readonly config: MemberConfig };
  /** Entries in [low, high), limited to `maxBytes` but at least one. */
  entries(low: Index, high: Index, maxBytes: number): Entry[];
  /** Undefined if `index` is compacted or beyond the end. */
  term(index: Index): Term | undefined;
  firstIndex(): Index;
  lastIndex(): Index;
  /** The newest snapshot; index 0 and an empty configuration before the first. */
  snapshot(): Snapshot;
}

export const emptyHardState: HardState = { term: 0, vote: null, commit: 0, promiseMaxMs: 0 };

export const emptyConfig: MemberConfig = {
  voters: [],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};
