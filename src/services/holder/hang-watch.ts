/**
 * Finds out whether another member's host hangs.
 *
 * Suppose that n1 still answers pings, but that its agent is no longer heard. If only the agent has
 * stopped or crashed, n1's pods still serve their connections, which must be left alone. If the
 * whole host hangs, its clients should be reset. A TCP connection to the agent's port tells the two
 * cases apart: without an agent, n1's kernel refuses the connection, whereas a hung agent's port
 * stays open.
 *
 * A probe without any answer fits both cases: a firewall may drop it, or the hung agent's queue of
 * connections may be full. A probe to which the agent itself responds counts as a refusal here,
 * because it too shows that the host does not hang.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { ProgramAnswer } from '../../base/tcp-probe.ts';

const PROBE_EVERY_MS: Millis = 2_000;

/** Consecutive probes that were not refused. */
interface Series {
  /** When the first probe was sent. */
  readonly from: Millis;
  /** When the latest probe was sent. */
  readonly to: Millis;
}

export class HangWatch {
  /**
   * Whether the agent's port has accepted a probe since it last refused one. This outlasts a pause
   * in the probing, because a port whose queue has filled meanwhile accepts no further probe.
   */
  wasOpen = false;
  readonly #clock: Clock;
  readonly #probe: () => Promise<ProgramAnswer>;
  #probedAt = Number.NEGATIVE_INFINITY;
  /** The current series. Null after a refusal, and after a pause in the probing. */
  #unrefused: Series | null = null;

  constructor(clock: Clock, probe: () => Promise<ProgramAnswer>) {
    this.#clock = clock;
    this.#probe = probe;
  }

  /**
   * Whether the agent's port has refused no probe for this long. The call also sends the next probe
   * when one is due, so repeat it at least every second. After a pause of more than two probes, the
   * time counts from zero again.
   */
  hasLasted(forMs: Millis): boolean {
    const now = this.#clock.now();
    if (now - this.#probedAt > 2 * PROBE_EVERY_MS) this.#unrefused = null;
    if (now - this.#probedAt >= PROBE_EVERY_MS) {
      this.#probedAt = now;
      void this.#probe().then((answer) => {
        const from = this.#unrefused?.from ?? now;
        const rulesOutHang = answer === 'refuses' || answer === 'responds';
        this.#unrefused = rulesOutHang ? null : { from, to: now };
        if (answer !== 'silent') this.wasOpen = answer === 'accepts';
      });
    }
    return this.#unrefused !== null && this.#unrefused.to - this.#unrefused.from >= forMs;
  }
}
