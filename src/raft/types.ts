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
  /** The longest acknowledged promise that may not have expired (rule R2); 0 for none. */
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
  /** The heartbeat interval after a round that no quorum has acknowledged yet. */
  readonly heartbeatMs: Millis;
  /**
   * The interval after an acknowledged round (default: `heartbeatMs`). A longer value lets an idle
   * host wake less often. A lost heartbeat is still repeated after only `heartbeatMs`.
   */
  readonly idleIntervalMs?: Millis;
  /** E: how long a follower that acknowledges a heartbeat promises not to vote. 100 to 5,000. */
  readonly promiseMs: Millis;
  /** The election timer is promiseMs + U(0, jitterMs). */
  readonly jitterMs: Millis;
  /**
   * The longest E that the leader may switch to automatically (default: E). A follower must store a
   * promise's length before it makes that promise (rule R2). It stores this length in advance,
   * because its disk may be full when the leader switches.
   */
  readonly longestPromiseMs?: Millis;
}

/** What the VIP's holder needs to know about the lease. Part of each Ready. */
export interface LeaseView {
  readonly role: Role;
  readonly term: Term;
  readonly leader: NodeId | null;
  /**
   * The instant before which this node alone may hold the VIP, counted from the *send* of the
   * newest round that a quorum acknowledged. 0 before the first such round, after a release, and
   * unless this node is leader.
   */
  readonly deadline: Millis;
  /** No VIP is claimed before this instant, when the voters' promises to older leaders end (R4). */
  readonly claimNotBefore: Millis;
  /**
   * When the newest round that a quorum acknowledged was sent. Rounds of the standby thread, which
   * renews the lease while the main thread is busy, do not count.
   */
  readonly provenAt: Millis;
  /**
   * Since this instant, no earlier leader has sent a round that a quorum acknowledged. None of the
   * voters that elected this node has had a leader since then, and any quorum includes one of them.
   * 0 unless this node is leader.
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
  /** Identifies a reason that the leader acts on. Opaque to the Raft core. */
  readonly code?: string;
  /** The member's rank for the control-plane VIPs. Absent if it lacks no BGP session. */
  readonly routeRank?: RouteRank;
}

/** How many BGP sessions a member lacks. Opaque to the Raft core; see cluster/route-rank.ts. */
export interface RouteRank {
  readonly current: number;
  /**
   * The number that counts while the member holds a VIP. A session that was just lost is still
   * counted as up.
   */
  readonly asHolder: number;
  /**
   * The number that counts when a new holder is chosen. A session that has just come up is still
   * counted as down.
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
