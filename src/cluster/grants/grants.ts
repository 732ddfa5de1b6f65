/**
 * A member's side of grants: requests them on its heartbeat acks, and tells the holder which
 * Service VIPs to hold until when. Inactive while the cluster has no pool and no ECMP VIP.
 */

import { sleep } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import {
  type Grant,
  type GrantNotice,
  type GrantRequest,
  type HeartbeatReply,
  MAX_REFUSALS,
  type Message,
  type PoolRank,
  type ProxyReport,
  type VipReport,
} from '../../raft/message.ts';
import type { Index, Millis, NodeId } from '../../raft/types.ts';
import { usesEcmp } from '../spec/routing.ts';
import { votes } from '../state/roles.ts';
import type { Allocation } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';
import { hasVipServices } from '../state/vip-services.ts';
import { leaseMs } from '../timing/timing.ts';
import { type ClusterView, withoutMember } from '../view.ts';
import { ecmpVipsOf } from './ecmp.ts';
import { Grantor, type GrantorDeps } from './grantor.ts';
import { allVips } from './host.ts';

/** How long a stopping member waits for the next batch of its VIPs to move. */
const LEAVE_STEP_MS: Millis = 300;
/** How long a sole voter then waits for the new owners to learn of their VIPs. */
const LAST_MOVES_MS: Millis = 3_000;
const LAST_MOVES_POLL_MS: Millis = 20;

export interface GrantedVip extends Allocation {
  /** Larger for each later owner. */
  readonly epoch: number;
}

/** Holds Service VIPs in the kernel. */
export interface GrantHolder {
  /** Holds exactly `vips` while the grant lasts. On return the kernel answers for no other. */
  assign(vips: readonly GrantedVip[], state: ClusterState): void;
  /** The grant lasts until `deadline`. Called for each heartbeat. */
  extend(deadline: Millis): void;
  /** Addresses and pool names that this host cannot hold now. Called for each heartbeat. */
  refusals(): readonly string[];
  /** Called for each heartbeat. */
  report?(): VipReport | undefined;
  notice?(notice: GrantNotice): void;
  /**
   * False if a previous agent's VIPs could not be removed. The member then reports nothing, so
   * that the leader waits for that agent's grant to expire.
   */
  controlsKernel?(): boolean;
}

export interface GrantsDeps extends GrantorDeps {
  /** Called for each heartbeat. */
  readonly poolRanks?: () => readonly PoolRank[];
  readonly rng: Prng;
  readonly holder: GrantHolder;
  /** Watches this node's service proxy. */
  readonly proxy?: {
    follow(state: ClusterState, selfId: NodeId): void;
    report(): ProxyReport | undefined;
    knownConntrackUse?(): boolean | undefined;
  };
  readonly onGrant?: (deadline: Millis) => void;
  readonly send: (message: Message) => void;
}

export class Grants {
  readonly grantor: Grantor;
  readonly #deps: GrantsDeps;
  #isActive = false;
  #incarnation: number | null = null;
  #state: ClusterState | null = null;
  /** Rule G4: the applied index as far as the kernel has followed it. */
  #settled: Index = 0;
  #deadline: Millis = 0;
  #lastAck: HeartbeatReply | null = null;
  #divergence: ClusterView['divergence'];
  #isLeaving = false;
  #onChange: (() => void) | null = null;

  constructor(deps: GrantsDeps) {
    this.#deps = deps;
    this.grantor = new Grantor(deps);
  }

  /** Call after each change of the view and of the lease. */
  update(): void {
    const view = this.#deps.node.view();
    const hasRevocation = this.#settle(view);
    if (!this.#isActive) return;
    if (hasRevocation || view.role === 'leader') this.#report(view);
    this.grantor.check(view);
  }

  /** Sends a Raft message, with the request or grant that rides on it. */
  send(message: Message): void {
    this.#deps.send(this.#isActive ? this.#withGrant(message) : message);
  }

  /** Call after Raft has processed `message`. */
  received(message: Message): void {
    if (!this.#isActive) return;
    if (message.type === 'heartbeat') this.#accept(message.grant, message.notice);
    else if (message.type === 'heartbeat-reply' && message.grantRequest !== undefined) {
      this.grantor.request(message.from, message.grantRequest);
    }
  }

  /**
   * Hands this member's VIPs over before the agent stops.
   *
   * @param asSoleVoter runs after that in a sole voter, whose stop ends the lease and all grants
   */
  async leave(asSoleVoter?: () => Promise<void>): Promise<void> {
    const { clock, node } = this.#deps;
    this.#isLeaving = true;
    await this.#moveOwnVips();
    if (!this.#isActive || this.#state?.members.filter(votes).length !== 1) return;
    if (node.view().leader === node.view().selfId) await asSoleVoter?.();
    // A sole voter commits without the new owners, and no later leader would tell them.
    const deadline = clock.now() + LAST_MOVES_MS;
    while (node.isRunning() && clock.now() < deadline && this.grantor.isMoving(node.view())) {
      await sleep(clock, LAST_MOVES_POLL_MS);
    }
  }

  /** Asks the leader to move this member's VIPs, and waits for as long as that makes progress. */
  async #moveOwnVips(): Promise<void> {
    const { clock, node } = this.#deps;
    if (!this.#isActive || !node.isRunning()) return;
    // Also without a VIP. Otherwise the leader takes this member for live until its grant ends, and
    // could give it the VIPs of the next one that stops.
    this.#report(node.view());
    let before = Number.POSITIVE_INFINITY;
    for (let left = this.#stepsLeft(); left > 0 && left < before; left = this.#stepsLeft()) {
      before = left;
      await new Promise<void>((resolve) => {
        const timer = clock.after(LEAVE_STEP_MS, resolve);
        this.#onChange = () => {
          if (this.#stepsLeft() >= left) return;
          timer.cancel();
          resolve();
        };
      });
    }
  }

  /** A move takes a revocation and an assignment, which a new leader could delay by a grant. */
  #stepsLeft(): number {
    const { selfId } = this.#deps.node.view();
    let steps = 0;
    this.#state?.services?.assignments.forEach(({ owner, revoked }) => {
      if (owner === selfId) steps += revoked ? 1 : 2;
    });
    return steps;
  }

  /** Rule G1: makes the kernel follow the state. Returns whether a revocation took effect. */
  #settle({ state, selfId, appliedIndex, removed, divergence }: ClusterView): boolean {
    const isExcluded = divergence === 'excluded';
    const isNewlyExcluded = isExcluded && this.#divergence !== 'excluded';
    this.#divergence = divergence;
    if (divergence !== undefined) this.#lastAck = null;
    if (state !== this.#state || isNewlyExcluded) {
      this.#state = state;
      this.#deps.proxy?.follow(state, selfId);
      const wasActive = this.#isActive;
      this.#isActive = usesGrants(state);
      if (isExcluded && this.#isActive) {
        // A host that is no member adopts nothing either.
        this.#deps.holder.assign([], withoutMember(state, selfId));
      } else if (wasActive || this.#isActive) {
        const assigned = removed ? [] : assignedTo(selfId, state);
        const ecmp = removed ? [] : ecmpVipsOf(selfId, state).map((vip) => ({ ...vip, epoch: 0 }));
        this.#deps.holder.assign([...assigned, ...ecmp], state);
        this.#onChange?.();
      }
    }
    const hasRevocation = (state.services?.revokedAt.get(selfId) ?? 0) > this.#settled;
    this.#settled = appliedIndex;
    return hasRevocation;
  }

  /** Reports without waiting for a heartbeat. Raft treats the repeated ack as a duplicate. */
  #report({ role, selfId, term }: ClusterView): void {
    if (!this.#mayReport()) return;
    if (role === 'leader') {
      this.grantor.request(selfId, this.#request());
      this.#accept(this.grantor.latest(selfId), this.grantor.notice(selfId));
    } else if (this.#lastAck?.term === term) this.send(this.#lastAck);
  }

  #withGrant(message: Message): Message {
    if (message.type === 'heartbeat-reply' && message.term > 0 && this.#mayReport()) {
      this.#lastAck = message;
      return { ...message, grantRequest: this.#request() };
    }
    if (message.type !== 'heartbeat') return message;
    const grant = this.grantor.latest(message.to);
    const notice = this.grantor.notice(message.to);
    return { ...message, ...(grant && { grant }), ...(notice && { notice }) };
  }

  #mayReport(): boolean {
    return this.#divergence === undefined && this.#deps.holder.controlsKernel?.() !== false;
  }

  #request(): GrantRequest {
    const { clock, holder, rng } = this.#deps;
    this.#incarnation ??= rng() + rng() / 2 ** 32;
    const refusals = holder.refusals();
    const vips = holder.report?.();
    const usesConntrack = this.#deps.proxy?.knownConntrackUse?.();
    const poolRanks = this.#deps.poolRanks?.().slice(0, MAX_REFUSALS) ?? [];
    return {
      incarnation: this.#incarnation,
      askedAt: clock.now(),
      applied: this.#settled,
      refuses: this.#isLeaving || refusals.length > MAX_REFUSALS ? [allVips] : refusals,
      proxy: this.#deps.proxy?.report(),
      ...(poolRanks.length > 0 && { poolRanks }),
      ...(vips && { vips }),
      ...(usesConntrack !== undefined && { usesConntrack }),
    };
  }

  /** Rule G2: a grant counts from its request, and only for the process that made it. */
  #accept(grant: Grant | undefined, notice: GrantNotice | undefined): void {
    if (notice !== undefined) this.#deps.holder.notice?.(notice);
    if (grant === undefined || grant.incarnation !== this.#incarnation) return;
    const deadline = grant.askedAt + leaseMs(grant.lengthMs);
    if (deadline <= this.#deadline) return;
    this.#deadline = deadline;
    this.#deps.holder.extend(deadline);
    this.#deps.onGrant?.(deadline);
  }
}

function usesGrants({ spec, services }: ClusterState): boolean {
  if (spec.pools !== undefined || usesEcmp(spec)) return true;
  // The requests also report the health of kube-proxy.
  if (hasVipServices(spec)) return true;
  return services !== undefined && services.allocations.size + services.assignments.size > 0;
}

function assignedTo(id: NodeId, { services }: ClusterState): readonly GrantedVip[] {
  const vips: GrantedVip[] = [];
  services?.assignments.forEach(({ owner, revoked, index }, address) => {
    const allocation = owner === id && !revoked ? services.allocations.get(address) : undefined;
    if (allocation !== undefined) vips.push({ ...allocation, epoch: index });
  });
  return vips;
}
