/**
 * Carries the assignment to the rooms that act: the VIP's while the lease's owner waits for it, the
 * balancer's when the state changed. Renewals take a short way, because they come with each round
 * of heartbeats; everything else goes through `assign()`.
 */

import type { Clock, Millis, Timer } from '../base/clock.ts';
import { atOnce, startSlices, type Work } from '../base/slices.ts';
import type { LeaseView } from '../raft/types.ts';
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

/** Whoever makes the kernel agree with a duty. When a call returns, a withdrawal is complete. */
export interface VipHolder {
  take(duty: VipDuty): void;
  /** The hold of the last duty goes on until `deadline`. */
  renew(deadline: Millis): void;
}

export interface DutiesParts {
  readonly clock: Clock;
  readonly marginMs: Millis;
  readonly vip: VipHolder;
  /** Takes what to balance, after each change of the replicated state. */
  readonly balance: (frontends: readonly FrontendDuty[]) => void;
  /** Why this host could not carry these VIPs now; null if it could. */
  readonly problem: (state: ClusterState) => string | null;
  /** Why it could carry only some of them. It then leads only if no other member can do better. */
  readonly impairment?: () => string | null;
}

export class Duties implements LeaseSink {
  readonly #parts: DutiesParts;
  #node: ClusterNode | null = null;
  #self: AssignSelf;
  #balancing: Timer | null = null;
  #state: ClusterState | null = null;
  /** The term in which the VIP was last said to be held, and by which state; null for not held. */
  #held: { readonly term: number; readonly state: ClusterState } | null = null;

  constructor(parts: DutiesParts) {
    this.#parts = parts;
    this.#self = { marginMs: parts.marginMs, problem: 'the agent is starting' };
  }

  /** Begins to act for `node`, which must have been made with this as its sink. */
  attach(node: ClusterNode): void {
    this.#node = node;
    node.onView(() => this.#viewChanged());
    this.#viewChanged();
  }

  /** Something about this host changed: a link went down or came up. */
  hostChanged(): void {
    if (this.#node === null) return;
    this.#lookAtHost(this.#node.view());
    this.#act(this.#node.view());
  }

  update(lease: LeaseView): void {
    if (this.#node === null) return;
    const view = this.#node.view();
    if (this.#mayRenew(view)) this.#parts.vip.renew(view.lease.deadline);
    else if (lease.role === 'leader' || this.#held !== null) this.#act(view);
  }

  /** Nothing has changed since the hold was given, except that it lasts longer now. */
  #mayRenew(view: ClusterView): boolean {
    const { lease } = view;
    if (this.#held === null || lease.role !== 'leader') return false;
    if (lease.released || lease.wantsRelease) return false;
    if (this.#held.term !== lease.term || affectsDuties(this.#held.state, view.state)) return false;
    return view.atMs < lease.deadline - this.#parts.marginMs;
  }

  #viewChanged(): void {
    if (this.#node === null) return;
    const view = this.#node.view();
    if (this.#state === null || affectsDuties(this.#state, view.state)) {
      const isFirst = this.#state === null;
      this.#state = view.state;
      this.#lookAtHost(view);
      // The load balancer must not start without its frontends, and no lease exists yet.
      if (isFirst) atOnce(this.#balance(view));
      else {
        // A large spec takes several turns, and a newer state replaces it meanwhile.
        this.#balancing?.cancel();
        this.#balancing = startSlices(this.#parts.clock, this.#balance(view));
      }
    }
    this.#act(this.#node.view());
  }

  *#balance(view: ClusterView): Work {
    const { frontends } = yield* lbDuty(view);
    this.#parts.balance(frontends);
  }

  #lookAtHost(view: ClusterView): void {
    this.#self = { marginMs: this.#parts.marginMs, problem: this.#parts.problem(view.state) };
    const eligibility = eligibilityOf(view, this.#self);
    const reason = eligibility.eligible ? this.#parts.impairment?.() : null;
    this.#node?.setEligibility(reason == null ? eligibility : impaired(reason));
  }

  /** @param view taken just now, since the lease may have been extended during earlier work */
  #act(view: ClusterView): void {
    const vip = vipDuty(view, this.#self, view.atMs);
    this.#held = vip.hold === null ? null : { term: vip.hold.epoch, state: view.state };
    this.#parts.vip.take(vip);
  }
}

/** Service VIPs change the state often, and no duty depends on them. */
function affectsDuties(before: ClusterState, after: ClusterState): boolean {
  return (
    before.spec !== after.spec ||
    before.members !== after.members ||
    (before.lan !== after.lan && unleasedVips(before).join() !== unleasedVips(after).join()) ||
    before.kubernetes?.apiServers !== after.kubernetes?.apiServers
  );
}
