/**
 * Finds out whether a former owner's agent has stopped, which shortens its grace (grace.ts),
 * and keeps it from being a second hop (ring.ts).
 *
 * Suppose that n1 gives a VIP up. The log does not say whether that was for rebalancing, for a
 * restart of n1's agent, or because n1 is shutting down. So just after the move, the new holder
 * tries the agent's TCP port, which n1's kernel refuses once the agent has ended. The probes go on
 * until the agent is back. A former owner whose agent keeps running is then left in peace.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { ProgramAnswer } from '../../base/tcp-probe.ts';

/**
 * The first probe waits this long too. It can cause an ARP request, which should not add to those
 * of the move.
 */
const PROBE_EVERY_MS: Millis = 1_000;

/** Invariant: only an answer changes the verdict, so the verdict lasts through a host's silence. */
export class AgentWatch {
  readonly #clock: Clock;
  readonly #probe: () => Promise<ProgramAnswer>;
  #probedAt: Millis;
  #hasProbed = false;
  #isStopped = false;

  constructor(clock: Clock, probe: () => Promise<ProgramAnswer>) {
    this.#clock = clock;
    this.#probe = probe;
    this.#probedAt = clock.now();
  }

  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** Call when the host may be rebooting. The agent is probed again once the host answers. */
  doubt(): void {
    this.#hasProbed = false;
  }

  /**
   * Sends the next probe if one is due. Call in each round in which the host answers.
   *
   * @param mayBeStopping whether the member has just given a VIP up
   */
  poll(mayBeStopping: boolean): void {
    const now = this.#clock.now();
    const isInDoubt = mayBeStopping || this.#isStopped || !this.#hasProbed;
    if (!isInDoubt || now - this.#probedAt < PROBE_EVERY_MS) return;
    this.#probedAt = now;
    this.#hasProbed = true;
    void this.#probe().then((answer) => {
      if (answer !== 'silent') this.#isStopped = answer === 'refuses';
    });
  }
}
