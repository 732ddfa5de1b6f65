/**
 * Decides where the kernel retries refused connections, and keeps the retries away from the
 * backends that refuse.
 *
 * The kernel retries by leaving the client's SYN unanswered (linux/nftables/retry-rules.ts). That
 * helps only if the next SYN can reach another backend. If all backends have stopped, clients would
 * hang until the health checks notice. That takes 30 s with a slow check, and never happens if the
 * check is disabled or asks another port.
 *
 * So when the kernel has counted a refusal, the agent connects to each backend of that frontend.
 * Suppose that b1 refuses: b1 leaves the plan, and no further client waits. If b2 and b3 refuse
 * too, the plan has all three again but no retry, so clients are refused at once. The agent keeps
 * connecting to a backend that refuses, until it accepts or its health check has taken it out.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { hostPort } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { ForwardPlan } from '../ports.ts';
import type { Target } from './self-tests.ts';

export const RECONNECT_MS: Millis = 500;

export interface RefusalsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Whether a backend accepts a direct connection from this host. Never rejects. */
  readonly connects: (target: Target) => Promise<boolean>;
  /** Whether the health checks of any frontend still admit this backend. */
  readonly isEligible: (target: Target) => boolean;
  /** {@link Refusals.adjust} may now return other plans. */
  readonly onChange: () => void;
}

/** Invariant: a backend in `#refusing` is also in `#watched`. Both are keyed by endpoint. */
export class Refusals {
  readonly #deps: RefusalsDeps;
  /** The timer of each backend's next connection; null while one is in progress. */
  readonly #watched = new Map<string, Timer | null>();
  /** The backends that did not accept the last connection. */
  readonly #refusing = new Set<string>();
  /** An unchanged plan stays the same object, so that later comparisons are free. */
  readonly #retrying = new WeakMap<ForwardPlan, ForwardPlan>();
  #isStopped = false;

  constructor(deps: RefusalsDeps) {
    this.#deps = deps;
  }

  /** The plan to install for a frontend whose eligible backends are those of `plan`. */
  adjust(plan: ForwardPlan): ForwardPlan {
    if (!canRetry(plan)) return plan;
    const retrying = this.#retrying.get(plan) ?? { ...plan, retries: true };
    this.#retrying.set(plan, retrying);
    if (this.#refusing.size === 0) return retrying;
    const backends = plan.backends.filter((each) => !this.#refusing.has(keyOf(each)));
    if (backends.length === 0) return plan;
    return backends.length === plan.backends.length ? retrying : { ...retrying, backends };
  }

  /** Call when one of these backends has refused a client. Connects to each to find out which. */
  check(backends: readonly Target[]): void {
    for (const backend of backends) {
      if (!this.#isStopped && !this.#watched.has(keyOf(backend))) void this.#connect(backend);
    }
  }

  stop(): void {
    this.#isStopped = true;
    for (const timer of this.#watched.values()) timer?.cancel();
  }

  async #connect(backend: Target): Promise<void> {
    const { clock, log, connects, isEligible, onChange } = this.#deps;
    const key = keyOf(backend);
    this.#watched.set(key, null);
    const refuses = !(await connects(backend));
    if (this.#isStopped) return;
    if (!refuses || !isEligible(backend)) {
      this.#watched.delete(key);
      if (this.#refusing.delete(key)) onChange();
      return;
    }
    this.#watched.set(
      key,
      clock.after(RECONNECT_MS, () => void this.#connect(backend)),
    );
    if (this.#refusing.has(key)) return;
    this.#refusing.add(key);
    log.info('lb.backend-refuses', { backend: key });
    onChange();
  }
}

/**
 * Whether a refused client's next SYN can reach another backend. With `source-hash` it cannot,
 * because a client always gets the same backend.
 */
function canRetry({ protocol, scheduler, backends }: ForwardPlan): boolean {
  return protocol === 'tcp' && scheduler !== 'source-hash' && backends.length > 1;
}

function keyOf({ address, port }: Target): string {
  return hostPort(address, port);
}
