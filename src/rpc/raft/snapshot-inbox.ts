/**
 * Tracks inbound snapshots. At most one partial snapshot is kept, for a limited time, so an
 * interrupted transfer uses no more memory than a complete one.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Route } from './codec.ts';
import { SnapshotAssembler, type Unfinished } from './snapshot-codec.ts';

/**
 * How long a partial snapshot is kept so that its transfer can be resumed. A sender that is alive
 * retries within this time, because it needs only to notice that the transfer has stalled, and
 * perhaps to wait for one election.
 */
const KEPT_MS: Millis = 30_000;

interface Arrival {
  readonly assembler: SnapshotAssembler;
  readonly abandon: () => void;
}

export class SnapshotInbox {
  readonly #clock: Clock;
  readonly #arriving = new Map<NodeId, Arrival>();
  #kept: Unfinished | null = null;
  #timer: Timer | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Starts receiving a snapshot. A peer sends only one snapshot at a time, so if an earlier gRPC
   * call from that peer is still open, its connection must be dead. The earlier call is ended
   * through its `abandon`, and the data that it received is kept for resuming.
   */
  begin(route: Route, abandon: () => void): SnapshotAssembler {
    const former = this.#arriving.get(route.from);
    if (former !== undefined) {
      this.ended(route.from, former.assembler, false);
      former.abandon();
    }
    // The new call takes the partial snapshot out of the inbox, so that no second call writes into
    // it.
    const assembler = new SnapshotAssembler(route, this.#kept);
    this.#keep(null);
    this.#arriving.set(route.from, { assembler, abandon });
    return assembler;
  }

  /**
   * @param settled true if the snapshot is complete or not worth resuming, so that its data need
   *   not be kept
   */
  ended(from: NodeId, assembler: SnapshotAssembler, settled: boolean): void {
    if (this.#arriving.get(from)?.assembler !== assembler) return;
    this.#arriving.delete(from);
    if (!settled) this.#keep(assembler.unfinished);
  }

  close(): void {
    this.#arriving.clear();
    this.#keep(null);
  }

  #keep(unfinished: Unfinished | null): void {
    this.#timer?.cancel();
    this.#kept = unfinished;
    this.#timer = unfinished === null ? null : this.#clock.after(KEPT_MS, () => this.#keep(null));
  }
}
