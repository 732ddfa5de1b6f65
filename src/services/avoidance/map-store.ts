/**
 * A voter's copy of the endpoint map. The leader gets the map from its controller and sends it to
 * the other voters. If the leader dies, its successor can then act at once, long before its own
 * controller has listed anything, and also while Kubernetes has no working API.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { MemberKubelet, SharedEndpoints } from '../../cluster/avoidance.ts';

/** After this long without a working controller, too many pods may have come and gone. */
const MAX_AGE_MS: Millis = 5 * 60_000;
/** An unchanged map is sent this often, which keeps the copies from expiring. */
const RESEND_MS: Millis = 60_000;
/** Bounds the traffic while pods churn, and the retries. */
const MIN_PAUSE_MS: Millis = 1_000;

type Copy = Pick<SharedEndpoints, 'kubelets' | 'map'>;

export interface MapStoreDeps {
  readonly clock: Clock;
  readonly send: (voterId: string, copy: Copy) => Promise<void>;
}

export class MapStore {
  readonly #deps: MapStoreDeps;
  #copy: Copy | null = null;
  #confirmedAt: Millis = Number.NEGATIVE_INFINITY;
  /** By voter. The copy is null if sending it has failed. */
  readonly #sent = new Map<string, { copy: Copy | null; readonly at: Millis }>();

  constructor(deps: MapStoreDeps) {
    this.#deps = deps;
  }

  /** Null if there is none, or only an outdated one. */
  get map(): Uint8Array | null {
    return this.#current()?.map ?? null;
  }

  get kubelets(): readonly MemberKubelet[] {
    return this.#current()?.kubelets ?? [];
  }

  set(copy: Copy | null): void {
    this.#copy = copy;
    this.#confirmedAt = this.#deps.clock.now();
  }

  /**
   * Call repeatedly on the leader, while its controller keeps the map current. A voter that was
   * missing from `voterIds` may have restarted, so it gets the map again when it is back.
   */
  share(voterIds: readonly string[]): void {
    const { clock, send } = this.#deps;
    const [copy, now] = [this.#copy, clock.now()];
    this.#confirmedAt = now;
    for (const id of this.#sent.keys()) if (!voterIds.includes(id)) this.#sent.delete(id);
    if (copy === null) return;
    for (const id of voterIds) {
      const last = this.#sent.get(id);
      if (last && now - last.at < (last.copy === copy ? RESEND_MS : MIN_PAUSE_MS)) continue;
      const attempt = { copy: copy as Copy | null, at: now };
      this.#sent.set(id, attempt);
      send(id, copy).catch(() => {
        attempt.copy = null;
      });
    }
  }

  #current(): Copy | null {
    return this.#deps.clock.now() - this.#confirmedAt < MAX_AGE_MS ? this.#copy : null;
  }
}
