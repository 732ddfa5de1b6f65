/**
 * Installs the nftables rules with which this member avoids dead nodes. The rules expire in the
 * kernel, so they are renewed regularly for as long as they are needed.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import { printable } from '../../base/words.ts';
import type { Rules } from '../../cluster/avoidance.ts';
import { validateRules } from './validate.ts';

const RENEW_MS: Millis = 2_000;
export const RULE_LIFE_MS: Millis = 6_000;
const MAX_NAME_CHARS = 253;

export interface AvoidanceKernel {
  /**
   * Installs `rules` in place of the present ones. If `rules` is the same object as in the last
   * call, only their lifetime is renewed. Calls never overlap.
   */
  apply(rules: Rules, lifeMs: Millis): Promise<void>;
  remove(): Promise<void>;
}

export interface EnforcerDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly kernel: () => Promise<AvoidanceKernel>;
}

export interface Enforced {
  /** The nodes that the rules avoid. */
  readonly nodes: readonly string[];
  readonly rules: Rules;
}

export class Enforcer {
  readonly #deps: EnforcerDeps;
  #wanted: Enforced | null = null;
  /** What the last successful write has installed. */
  #installed: Enforced | null = null;
  #isWriting = false;
  #renewal: Timer | null = null;
  #failure = '';

  constructor(deps: EnforcerDeps) {
    this.#deps = deps;
  }

  /** Why the wanted rules are not in the kernel; empty if they are. */
  get failure(): string {
    return this.#wanted === null ? '' : this.#failure;
  }

  set(wanted: Enforced | null): void {
    if (sameData(wanted, this.#wanted)) return;
    this.#wanted = wanted;
    void this.#converge();
  }

  async #converge(): Promise<void> {
    if (this.#isWriting) return;
    this.#isWriting = true;
    this.#renewal?.cancel();
    let written: Enforced | null;
    do {
      written = this.#wanted;
      await this.#write(written);
    } while (written !== this.#wanted);
    this.#isWriting = false;
    if (written !== null || this.#failure !== '') this.#repeatLater();
  }

  #repeatLater(): void {
    const { clock } = this.#deps;
    const expiresAt = clock.now() + RULE_LIFE_MS;
    this.#renewal = clock.after(RENEW_MS, () => {
      // If the timer is this late, the agent has hung, and new pods may have the dead pods'
      // addresses by now. Skip this renewal, so that the member can bring the rules up to date
      // first.
      if (clock.now() > expiresAt) this.#repeatLater();
      else void this.#converge();
    });
  }

  async #write(wanted: Enforced | null): Promise<void> {
    const { log, kernel } = this.#deps;
    try {
      if (wanted !== null && wanted !== this.#installed) validateRules(wanted.rules);
      if (wanted === null) await (await kernel()).remove();
      else await (await kernel()).apply(wanted.rules, RULE_LIFE_MS);
      const before = namesIn(this.#installed);
      const after = namesIn(wanted);
      for (const deadNode of after.difference(before))
        log.info('services.avoiding-nodes', { deadNode });
      for (const deadNode of before.difference(after))
        log.info('services.avoidance-ended', { deadNode });
      this.#installed = wanted;
      this.#failure = '';
    } catch (error) {
      const reason = describeError(error);
      if (reason !== this.#failure) log.warn('services.avoidance-failed', { reason });
      this.#failure = reason;
    }
  }
}

function namesIn(enforced: Enforced | null): Set<string> {
  return new Set(enforced?.nodes.map((node) => printable(node, MAX_NAME_CHARS)));
}
