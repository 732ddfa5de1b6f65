/**
 * A member's side of grants. A grant lets a member hold, for a short time, the Service VIPs that
 * the Raft log assigns to it. The rules G1 to G7 are in docs/design/grants.md.
 *
 * Grants travel with Raft's heartbeats. Suppose that n1 leads. n2 adds a *request* to each
 * heartbeat ack. The request also *reports* how far n2 has applied the log, and which VIPs n2
 * cannot hold. n1's next heartbeat brings the grant, and n2 passes the new deadline to its
 * {@link GrantHolder}. To move a VIP away from n2, n1 commits a *revocation*. n2 stops answering
 * for the VIP and reports that, and only then does n1 assign the VIP to another member.
 *
 * grantor.ts is the leader's side. A cluster without Service VIPs or ECMP sends no requests.
 *
 * Below, *the holder* is the object that holds this host's VIPs in the kernel, and the *view* is
 * this member's current picture of Raft and of the cluster state.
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

/**
 * A stopping agent waits for its VIPs to move, but gives up after this long without progress, or
 * after one promise if that is longer. Busy hosts have a long promise, and commit slowly too. If
 * the agent gives up too early, its VIPs wait for its grant to end, and their connections are
 * reset.
 */
const LEAVE_STEP_MS: Millis = 300;
/**
 * Many VIPs move in batches, which can take longer than the 15 s after which systemd kills a
 * stopping agent. A killed leader does not hand over the control-plane VIP. So the agent waits only
 * this long for all the moves. The remaining VIPs then fail over together, when its grant ends.
 */
const ALL_MOVES_MS: Millis = 9_500;
/** The longest that a stopping sole voter waits for other members to learn of their new VIPs. */
const LAST_MOVES_MS: Millis = 3_000;
const LAST_MOVES_POLL_MS: Millis = 20;

export interface GrantedVip extends Allocation {
  /** The log index of the VIP's assignment, which grows with each move; 0 without one (ECMP). */
  readonly epoch: number;
}

/** What makes this host's kernel answer for Service VIPs; see services/holder/service-vips.ts. */
export interface GrantHolder {
  /**
   * Sets the VIPs that this host may hold under its grant. When the call returns, the kernel must
   * have stopped answering for the VIPs that were revoked, because the member then reports that to
   * the leader.
   */
  assign(vips: readonly GrantedVip[], state: ClusterState): void;
  /** The grant now lasts until `deadline`, on this host's clock. Called for each heartbeat. */
  extend(deadline: Millis): void;
  /** Addresses and pool names that this host cannot hold now. Called for each heartbeat. */
  refusals(): readonly string[];
  /** What the leader should know about single VIPs, if anything. Called for each heartbeat. */
  report?(): VipReport | undefined;
  /** Receives a message that the leader has added to a heartbeat; see notices.ts. */
  notice?(notice: GrantNotice): void;
  /**
   * False while the kernel may still answer for VIPs that a previous agent has left there. The
   * member must not confirm any revocation then, so it sends no requests. The leader waits until
   * the previous agent's grant has expired.
   */
  controlsKernel?(): boolean;
}

export interface GrantsDeps extends GrantorDeps {
  /** How many BGP sessions this host lacks for each pool. Called for each heartbeat. */
  readonly poolRanks?: () => readonly PoolRank[];
  readonly rng: Prng;
  readonly holder: GrantHolder;
  /** Watches whether this node's service proxy, such as kube-proxy, can forward Service traffic. */
  readonly proxy?: {
    follow(state: ClusterState, selfId: NodeId): void;
    report(): ProxyReport | undefined;
    knownConntrackUse?(): boolean | undefined;
  };
  readonly onGrant?: (deadline: Millis) => void;
  readonly send: (message: Message) => void;
}

/**
 * Sits between Raft and the network, and adds requests and grants to the messages that pass.
 *
 * Invariants:
 *
 * - A request never reports a log index before the holder has been given the state at that index.
 * - The deadline that the holder gets only grows, and comes only from this process's own requests.
 */
export class Grants {
  readonly grantor: Grantor;
  readonly #deps: GrantsDeps;
  /** Whether the cluster uses grants at all. Recomputed for each new state. */
  #isActive = false;
  /**
   * A random number that identifies this process, chosen for the first request. The leader copies
   * it into each grant, so that a restarted agent can ignore grants for its predecessor.
   */
  #incarnation: number | null = null;
  /** The cluster state that {@link #settle} saw last; null before the first. */
  #state: ClusterState | null = null;
  /**
   * The log index up to which the kernel has stopped answering for revoked VIPs. Requests report
   * this index (rule G4). {@link #settle} advances it after it has called the holder.
   */
  #settled: Index = 0;
  /** The end of the latest grant, on this host's clock. Only {@link #accept} raises it. */
  #deadline: Millis = 0;
  /**
   * The last heartbeat ack, which {@link #report} sends again to carry a new request. Cleared while
   * this member's log may differ from the leader's (`#divergence`).
   */
  #lastAck: HeartbeatReply | null = null;
  /**
   * Set while this member's log may differ from the leader's, as after a disk was restored from a
   * backup. The member's log indexes then mean nothing to the leader, so the member sends no
   * requests. Copied from each view.
   */
  #divergence: ClusterView['divergence'];
  /** Set for good by {@link leave}. From then on, each request refuses all VIPs. */
  #isLeaving = false;
  /** Wakes {@link #moveOwnVips} when the state has changed. Null until the agent stops. */
  #onChange: (() => void) | null = null;

  constructor(deps: GrantsDeps) {
    this.#deps = deps;
    this.grantor = new Grantor(deps);
  }

  /** Call whenever the cluster state, this member's Raft role or its lease has changed. */
  update(): void {
    const view = this.#deps.node.view();
    const hasRevocation = this.#settle(view);
    if (!this.#isActive) return;
    if (hasRevocation || view.role === 'leader') this.#report(view);
    this.grantor.check(view);
  }

  /** Sends a Raft message. Adds a grant to a heartbeat, and a request to a heartbeat ack. */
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
   * Has the leader move this member's VIPs to other members, before the agent stops.
   *
   * @param asSoleVoter runs after the moves if this member is the only voter, and leads. When such
   *   a member stops, the whole cluster loses its leader, so work that needs one must come first.
   */
  async leave(asSoleVoter?: () => Promise<void>): Promise<void> {
    const { clock, node } = this.#deps;
    this.#isLeaving = true;
    await this.#moveOwnVips();
    if (!this.#isActive || this.#state?.members.filter(votes).length !== 1) return;
    if (node.view().leader === node.view().selfId) await asSoleVoter?.();
    // The only voter commits a move by itself, possibly before the VIP's new owner has received the
    // entry. Once this agent has stopped, no other leader could deliver that entry, so wait for it.
    const deadline = clock.now() + LAST_MOVES_MS;
    while (node.isRunning() && clock.now() < deadline && this.grantor.isMoving(node.view())) {
      await sleep(clock, LAST_MOVES_POLL_MS);
    }
  }

  /** Asks the leader to move this member's VIPs, and waits for as long as that makes progress. */
  async #moveOwnVips(): Promise<void> {
    const { clock, node } = this.#deps;
    if (!this.#isActive || !node.isRunning()) return;
    // Report the stop even if this member has no VIP. Otherwise the leader would count the member
    // as live until its grant ends, and could give it the VIPs of another member that stops just
    // then.
    this.#report(node.view());
    const giveUpAt = clock.now() + ALL_MOVES_MS;
    let before = Number.POSITIVE_INFINITY;
    for (let left = this.#stepsLeft(); left > 0 && left < before; left = this.#stepsLeft()) {
      before = left;
      const patienceMs = Math.max(LEAVE_STEP_MS, node.timing().timing.promiseMs);
      const stepMs = Math.min(patienceMs, giveUpAt - clock.now());
      if (stepMs <= 0) return;
      await new Promise<void>((resolve) => {
        const timer = clock.after(stepMs, resolve);
        this.#onChange = () => {
          if (this.#stepsLeft() >= left) return;
          timer.cancel();
          resolve();
        };
      });
    }
  }

  /**
   * How many log changes remain until all of this member's VIPs have moved. Each VIP needs two: its
   * revocation, and its assignment to another member. A stopping agent waits for both, because it
   * may be the leader. If it stopped between the two, the next leader might have to wait for a
   * whole grant before it could assign the VIP.
   */
  #stepsLeft(): number {
    const { selfId } = this.#deps.node.view();
    let steps = 0;
    this.#state?.services?.assignments.forEach(({ owner, revoked }) => {
      if (owner === selfId) steps += revoked ? 1 : 2;
    });
    return steps;
  }

  /**
   * Gives the holder the VIPs that the current state assigns to this member (rule G1). Returns
   * whether the member has just applied a revocation, which the leader is waiting to hear of.
   */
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
        // This member has been excluded from the cluster because its log differs from the leader's,
        // so it must hold no VIP. An empty list of VIPs is not enough for that: this host could
        // still adopt the VIPs of a member that seems dead. So it is also given a cluster state in
        // which it is not a member.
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

  /**
   * Sends a request now, without waiting for the next heartbeat. A follower does so by sending its
   * last ack again, which Raft ignores as a duplicate. The leader calls its own grantor.
   */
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

  /**
   * Passes a grant on to the holder (rule G2). The grant may have been delayed on its way, so its
   * length counts from the time of the request, and is shortened to allow for clock drift. A grant
   * that a previous agent on this host has requested is ignored.
   */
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
  // Services that share a control-plane VIP need no grant. But the leader needs to know the health
  // of kube-proxy, which members report in their requests.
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
