/**
 * The leader's view of one member: how much of its log matches, and what may be sent next. The
 * three states are those of etcd-io/raft (see NOTICE).
 *
 *            accepted append                          log behind is compacted
 *   probe ───────────────────────▶ replicate   any ───────────────────────────▶ snapshot
 *     ▲ ◀─────────────────────────────┘ rejected or unreachable                     │
 *     └─────────────────────────────── snapshot reported or acknowledged ───────────┘
 *
 * probe: one append at a time, looking for the point where the logs meet. replicate: a pipeline
 * limited by `Inflights`. snapshot: nothing but heartbeats until the snapshot is through.
 *
 * Invariants: `match` never decreases. `next` is derived, so it is always above `match`. A change
 * of state starts a new `Flow`, so nothing in flight carries over.
 */
import { assert } from '../../base/assert.ts';
import type { Eligibility, Index, Millis, NodeId } from '../types.ts';
import { Inflights } from './inflights.ts';

export type ProgressState = 'probe' | 'replicate' | 'snapshot';

export interface ProgressLimits {
  readonly maxInflightMessages: number;
  readonly maxInflightBytes: number;
}

/** The sending state since the last change between `probe`, `replicate` and `snapshot`. */
interface Flow {
  readonly state: ProgressState;
  /** The index up to which the member's log was assumed to match when the flow began. */
  readonly origin: Index;
  /**
   * The index up to which the member's log is assumed to match now. The next append follows this
   * index, unless `match` is higher.
   */
  assumed: Index;
  awaitsReply: boolean;
}

export class Progress {
  readonly id: NodeId;
  readonly inflights: Inflights;
  isLearner: boolean;

  /** The newest heartbeat round of this leadership that the member acknowledged; 0 for none. */
  ackedRound = 0;
  /** When this leader sent the member its first heartbeat of this term. */
  firstHeartbeatAt: Millis | null = null;
  /** When the member's last heartbeat ack arrived, on the leader's clock. */
  lastAckAt: Millis | null = null;
  /** Since when the member's acks have come often enough that a lease could depend on them. */
  steadySince: Millis | null = null;
  /** When the member's last reply of any kind arrived in this term. */
  lastHeardAt: Millis | null = null;
  /** Whether the member can hold a VIP, as it reported in its last heartbeat ack. */
  eligibility: Eligibility | null = null;

  #match: Index;
  #flow: Flow;
  #sentCommit: Index = 0;

  constructor(id: NodeId, isLearner: boolean, match: Index, next: Index, limits: ProgressLimits) {
    assert(match < next, 'match must stay below next');
    this.id = id;
    this.isLearner = isLearner;
    this.#match = match;
    this.inflights = new Inflights(limits.maxInflightMessages, limits.maxInflightBytes);
    this.#flow = newFlow('probe', next - 1);
  }

  get match(): Index {
    return this.#match;
  }

  get next(): Index {
    return this.#prevIndex + 1;
  }

  get state(): ProgressState {
    return this.#flow.state;
  }

  get pendingSnapshot(): Index {
    return this.state === 'snapshot' ? this.#flow.origin : 0;
  }

  /** Whether appends must wait for a reply. */
  get isPaused(): boolean {
    return this.state === 'snapshot' || this.#flow.awaitsReply;
  }

  /** Whether an empty append would raise the member's commit index. */
  canBumpCommit(commit: Index): boolean {
    return Math.min(commit, this.#prevIndex) > this.#sentCommit;
  }

  /** Records an append of `count` entries and `bytes` bytes. */
  sentEntries(count: number, bytes: number): void {
    assert(this.state !== 'snapshot', 'an append was sent during a snapshot');
    const isPipelined = this.state === 'replicate';
    if (isPipelined && count > 0) {
      this.#flow.assumed = this.#prevIndex + count;
      this.inflights.add(this.#flow.assumed, bytes);
    }
    this.#flow.awaitsReply = !isPipelined || this.inflights.full;
  }

  sentCommit(commit: Index): void {
    this.#sentCommit = commit;
  }

  /** Records an acknowledged `index`. Returns whether `match` advanced. */
  maybeUpdate(index: Index): boolean {
    const advances = index > this.#match;
    if (advances) {
      this.#match = index;
      this.inflights.freeThrough(index);
      this.resumeFlow();
    }
    return advances;
  }

  /**
   * Records that the member's log does not match at `rejected`, and matches at most up to `hint`.
   * Returns false for an outdated rejection, which is ignored.
   *
   * A rejection at or below `match` is always outdated, because the logs are known to match that
   * far. Above `match`, it depends on the state. In `replicate`, many appends may be in flight, so
   * any rejection counts, and probing begins. In the other states only the latest append matters,
   * so `rejected` must be the index before `next`.
   */
  maybeDecrease(rejected: Index, hint: Index): boolean {
    const isPipelined = this.state === 'replicate';
    const refutes = rejected > this.#match && (isPipelined || rejected === this.#prevIndex);
    if (!refutes) return false;
    if (isPipelined) this.becomeProbe();
    else this.#rewind(Math.min(rejected - 1, hint));
    return true;
  }

  /**
   * Allows one more append, even if the limit of appends in flight is reached. All of those may
   * have been lost, and no reply would then ever come.
   */
  resumeFlow(): void {
    this.#flow.awaitsReply = false;
  }

  /** Holds back the next append until the member replies. */
  pauseFlow(): void {
    this.#flow.awaitsReply = true;
  }

  /** Probes from `match`, or from the end of the snapshot that was just delivered. */
  becomeProbe(): void {
    this.#probeFrom(this.pendingSnapshot);
  }

  becomeReplicate(): void {
    this.#begin('replicate', this.#match);
  }

  becomeSnapshot(index: Index): void {
    this.#begin('snapshot', index);
    this.sentCommit(index);
  }

  snapshotFailed(): void {
    assert(this.state === 'snapshot', 'no snapshot is in flight');
    this.#probeFrom(this.#match);
  }

  get #prevIndex(): Index {
    return Math.max(this.#match, this.#flow.assumed);
  }

  #begin(state: ProgressState, origin: Index): void {
    this.#flow = newFlow(state, origin);
    this.inflights.reset();
  }

  #probeFrom(index: Index): void {
    this.#begin('probe', index);
    this.#rewind(index);
  }

  /** Treats what was sent beyond `index` as lost, including the commit index that it carried. */
  #rewind(index: Index): void {
    this.#flow.assumed = index;
    this.#sentCommit = Math.min(this.#sentCommit, this.#prevIndex);
    this.resumeFlow();
  }
}

function newFlow(state: ProgressState, origin: Index): Flow {
  return { state, origin, assumed: origin, awaitsReply: false };
}
