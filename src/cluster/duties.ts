/**
 * Passes on what this host must do, as computed by assign.ts. The VIP controller is told
 * synchronously whether to hold the VIPs. The load balancer gets its frontends when the replicated
 * state changes. A mere renewal of the lease only extends the VIPs' deadline. It computes nothing
 * else, because it happens in every heartbeat round.
 */

import type { Clock, Millis, Timer } from '../base/clock.ts';
import { atOnce, startSlices, type Work } from '../base/slices.ts';
import type { LeaseView, RouteRank } from '../raft/types.ts';
import {
  type AssignSelf,
  eligibilityOf,
  type FrontendDuty,
  lbDuty,
  type VipDuty,
  vipDuty,
} from './assign.ts';
import { impaired } from './membership/promotion.ts';
import type { ClusterNode } from './node/node.ts';
import type { LeaseSink } from './ports.ts';
import { unleasedVips } from './state/lan.ts';
import type { ClusterState } from './state/state.ts';
import type { ClusterView } from './view.ts';

/**
 * Adds the VIPs to the kernel or removes them, as a `VipDuty` says. A removal is complete when the
 * call returns.
 */
export interface VipHolder {
  take(duty: VipDuty): void;
  /** Extends the current hold until `deadline`. */
  renew(deadline: Millis): void;
}

export interface DutiesDeps {
  readonly clock: Clock;
  readonly marginMs: Millis;
  readonly vip: VipHolder;
  /** Called with the frontends after each relevant change of the replicated state. */
  readonly balance: (frontends: readonly FrontendDuty[]) => void;
  /** Why this host cannot hold the VIPs; null if it can. */
  readonly problem: (state: ClusterState) => string | null;
  /**
   * Why some VIP lacks its interface here, or null. Such a host is no successor, and hands over if
   * it can. If no other member is eligible either, it still holds the other VIPs.
   */
  readonly misplacement?: () => string | null;
  /**
   * Why this host can hold only some of the VIPs, or null. Such a host stays leader only while no
   * other member could hold all of them.
   */
  readonly impairment?: () => string | null;
  /**
   * How well this host's BGP sessions connect it to the routers for the VIPs. Undefined stands for
   * the best rank.
   */
  readonly routeRank?: () => RouteRank | undefined;
}

export class Duties implements LeaseSink {
  readonly #deps: DutiesDeps;
  #node: ClusterNode | null = null;
  #self: AssignSelf;
  #balancing: Timer | null = null;
  #state: ClusterState | null = null;
  /** The term and state of the current hold; null if the VIP is not held. */
  #held: { readonly term: number; readonly state: ClusterState } | null = null;

  constructor(deps: DutiesDeps) {
    this.#deps = deps;
    this.#self = { marginMs: deps.marginMs, problem: 'the agent is starting' };
  }

  /**
   * Starts following the node's changes. The node must already pass its lease updates to this
   * object, through the `sink` that it was created with.
   */
  attach(node: ClusterNode): void {
    this.#node = node;
    node.onView(() => this.#viewChanged());
    this.#viewChanged();
  }

  /**
   * Gives the load balancer its frontends at once, instead of over several turns. Call this
   * before the load balancer starts. If it started without its frontends, it would remove the relay
   * that the previous agent has left in the kernel, and so break the connections to this host's
   * backend.
   */
  finishBalancing(): void {
    this.#balancing?.cancel();
    if (this.#node !== null) atOnce(this.#balance(this.#node.view()));
  }

  /** Call when a link goes down or comes up. */
  hostChanged(): void {
    if (this.#node === null) return;
    this.#checkHost(this.#node.view());
    this.#act(this.#node.view());
  }

  update(lease: LeaseView): void {
    if (this.#node === null) return;
    const view = this.#node.view();
    if (this.#mayRenew(view)) this.#deps.vip.renew(view.lease.deadline);
    else if (lease.role === 'leader' || this.#held !== null) this.#act(view);
  }

  /** Whether only the deadline has changed since the hold began. */
  #mayRenew(view: ClusterView): boolean {
    const { lease } = view;
    if (this.#held === null || lease.role !== 'leader') return false;
    if (lease.released || lease.wantsRelease) return false;
    if (this.#held.term !== lease.term || affectsDuties(this.#held.state, view.state)) return false;
    return view.atMs < lease.deadline - this.#deps.marginMs;
  }

  #viewChanged(): void {
    if (this.#node === null) return;
    const view = this.#node.view();
    if (this.#state === null || affectsDuties(this.#state, view.state)) {
      this.#state = view.state;
      this.#checkHost(view);
      // Computing the frontends of a large spec takes several turns of the event loop. If the
      // computation for an older state is still running, it is abandoned.
      this.#balancing?.cancel();
      this.#balancing = startSlices(this.#deps.clock, this.#balance(view));
    }
    this.#act(this.#node.view());
  }

  *#balance(view: ClusterView): Work {
    const { frontends } = yield* lbDuty(view);
    this.#deps.balance(frontends);
  }

  #checkHost(view: ClusterView): void {
    this.#self = { marginMs: this.#deps.marginMs, problem: this.#deps.problem(view.state) };
    const problem = this.#self.problem ?? this.#deps.misplacement?.() ?? null;
    const eligibility = eligibilityOf(view, { ...this.#self, problem });
    const reason = eligibility.eligible ? this.#deps.impairment?.() : null;
    const routeRank = this.#deps.routeRank?.();
    this.#node?.setEligibility({
      ...(reason == null ? eligibility : impaired(reason)),
      ...(routeRank && { routeRank }),
    });
  }

  /**
   * Decides whether to hold the VIPs, and tells the VIP controller.
   *
   * @param view must have been taken just now, because the lease may have been extended during
   *   earlier work
   */
  #act(view: ClusterView): void {
    const vip = vipDuty(view, this.#self, view.atMs);
    this.#held = vip.hold === null ? null : { term: vip.hold.epoch, state: view.state };
    this.#deps.vip.take(vip);
  }
}

/**
 * Whether a change of the state can change this host's duties. Most changes concern only Service
 * VIPs, on which no duty depends.
 */
function affectsDuties(before: ClusterState, after: ClusterState): boolean {
  return (
    before.spec !== after.spec ||
    before.members !== after.members ||
    before.paths !== after.paths ||
    (before.lan !== after.lan && unleasedVips(before).join() !== unleasedVips(after).join()) ||
    before.kubernetes?.apiServers !== after.kubernetes?.apiServers
  );
}
