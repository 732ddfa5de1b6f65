/**
 * Gives the load balancer its frontends as they are on this host: with host names resolved, and
 * with the interface of each VIP. Any of these can change at any time. A large spec is prepared in
 * short steps, between which the event loop runs.
 */

import type { Clock, Timer } from '../../base/clock.ts';
import { atOnce, mapping, startSlices, type Work } from '../../base/slices.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import type { FrontendDuty } from '../../cluster/assign.ts';
import type { Member } from '../../cluster/state/state.ts';
import { frontendResolver, type IpOf, type OtherIpsOf } from '../../dns/resolve.ts';
import type { PlacedVip } from '../../vip/agent/placement.ts';
import type { LbController } from '../controller.ts';
import { linked } from './relaying.ts';

export interface BalancedFrontendsDeps {
  readonly clock: Clock;
  readonly lb: Pick<LbController, 'set'>;
  readonly members: () => readonly Member[];
  readonly ipOf: IpOf;
  readonly otherIpsOf: OtherIpsOf;
  readonly placed: () => readonly PlacedVip[];
  /**
   * Whether the agent is still choosing interfaces for new VIPs, so that `placed` is incomplete.
   * The load balancer gets no update meanwhile, so `check` must be called when the choice has
   * ended.
   */
  readonly isPlacing?: () => boolean;
}

export class BalancedFrontends {
  readonly #deps: BalancedFrontendsDeps;
  #frontends: readonly FrontendDuty[] = [];
  #run: Timer | null = null;
  #isRunning = false;
  #isOutdated = false;

  constructor(deps: BalancedFrontendsDeps) {
    this.#deps = deps;
  }

  /**
   * @param isFirst whether these are the first frontends. They are passed on synchronously, because
   *   the load balancer must have them before it starts.
   */
  set(frontends: readonly FrontendDuty[], isFirst: boolean): void {
    this.#frontends = frontends;
    this.stop();
    if (isFirst) atOnce(this.#update());
    else this.check();
  }

  /**
   * Prepares the frontends again. Call it when the address of a host name, an interface or a VIP's
   * state may have changed.
   */
  check(): void {
    this.#isOutdated = true;
    if (this.#isRunning || this.#deps.isPlacing?.() === true) return;
    if (hasManyBackends(this.#frontends)) this.#run = startSlices(this.#deps.clock, this.#update());
    else atOnce(this.#update());
  }

  stop(): void {
    this.#run?.cancel();
    this.#isRunning = false;
  }

  *#update(): Work {
    const { lb, members, ipOf, otherIpsOf, placed } = this.#deps;
    this.#isRunning = true;
    do {
      this.#isOutdated = false;
      const resolved = yield* mapping(
        this.#frontends,
        frontendResolver(members(), ipOf, otherIpsOf),
      );
      const frontends = linked(resolved, placed());
      yield;
      lb.set({ frontends });
      yield;
    } while (this.#isOutdated);
    this.#isRunning = false;
  }
}
