/**
 * Delivers the assignment (assign.ts): synchronously to the VIP controller, and to the load
 * balancer when the state changes. Lease renewals happen every round, so they take a fast path.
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

/** Applies a duty to the kernel. A withdrawal is complete when the call returns. */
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
  /** Why it can hold only some of them. It then leads only if no other member can do better. */
  readonly impairment?: () => string | null;
  /** This host's BGP sessions for the VIPs; undefined for the best rank. */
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

  /** `node` must have been created with this object as its sink. */
  attach(node: ClusterNode): void {
    this.#node = node;
    node.onView(() => this.#viewChanged());
    this.#viewChanged();
  }

  /**
   * Call once the node has replayed its log. A load balancer that started with the frontends of an
   * older state would remove the previous agent's relay, and with it that backend's connections.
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
      // A large spec takes several turns, and a newer state replaces it meanwhile.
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
    const eligibility = eligibilityOf(view, this.#self);
    const reason = eligibility.eligible ? this.#deps.impairment?.() : null;
    const routeRank = this.#deps.routeRank?.();
    this.#node?.setEligibility({
      ...(reason == null ? eligibility : impaired(reason)),
      ...(routeRank && { routeRank }),
    });
  }

  /** @param view taken just now, since the lease may have been extended during earlier work */
  #act(view: ClusterView): void {
    const vip = vipDuty(view, this.#self, view.atMs);
    this.#held = vip.hold === null ? null : { term: vip.hold.epoch, state: view.state };
    this.#deps.vip.take(vip);
  }
}

/** Service VIPs change the state often, and no duty depends on them. */
function affectsDuties(before: ClusterState, after: ClusterState): boolean {
  return (
    before.spec !== after.spec ||
    before.members !== after.members ||
    before.paths !== after.paths ||
    (before.lan !== after.lan && unleasedVips(before).join() !== unleasedVips(after).join()) ||
    before.kubernetes?.apiServers !== after.kubernetes?.apiServers
  );
}
