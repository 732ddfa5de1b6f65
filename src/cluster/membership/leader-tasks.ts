/**
 * The leader's own tasks, checked a few times a second. It transfers the leadership if it may not
 * hold the VIP (rule R7), or if a host with a higher priority is ready. It also promotes learners
 * that have caught up, and repairs the membership (rule R16). The rules are in
 * docs/design/lease.md.
 */

import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { PeerStatus, RaftStatus } from '../../raft/rawnode.ts';
import type { Eligibility, NodeId, Term } from '../../raft/types.ts';
import { isDiskIneligible, isElectionBlocked, othersCanElect } from '../node/disk-problem.ts';
import type { Verdict } from '../operations.ts';
import { transferRefused } from '../refusals.ts';
import { outranks } from '../route-rank.ts';
import type { Command } from '../state/command.ts';
import type { ClusterState } from '../state/state.ts';
import { type HoldDown, Preference } from './preferred-host.ts';
import { ableToLead, bestSuccessor, isImpaired, learnersToPromote } from './promotion.ts';
import { nextRepair, type Repair, withoutLeaving } from './repair.ts';

/**
 * Once a learner is promoted, the lease depends on its replies to heartbeats. But an agent that has
 * just started is busy, and may reply late. A learner is therefore promoted only after its replies
 * have been steady for this long.
 */
const STEADY_MS: Millis = 1_000;
/**
 * After this long, a learner is promoted even if its replies are not steady. Waiting has a cost
 * too: while the cluster has only one voter, it survives no failure.
 */
const MAX_WAIT_MS: Millis = 10_000;

export interface LeaderTaskPorts {
  readonly log: Logger;
  readonly holdDown: HoldDown;
  readonly propose: (command: Command) => Promise<unknown>;
  readonly handOn: (to: NodeId, why: string) => Promise<unknown>;
  readonly canStop?: (() => Promise<Verdict>) | undefined;
}

export class LeaderTasks {
  readonly #ports: LeaderTaskPorts;
  readonly #preference: Preference;
  /**
   * Whether a task is running. Only one runs at a time, because each changes the state from which
   * the next is chosen.
   */
  #busy = false;
  /** Since when learners have been ready for promotion in this term. */
  #ready: { readonly term: Term; readonly since: Millis } | null = null;
  #leading: { readonly term: Term; readonly since: Millis } | null = null;

  constructor(ports: LeaderTaskPorts) {
    this.#ports = ports;
    this.#preference = new Preference(ports.holdDown);
  }

  /** Call whenever the known leader changes. */
  saw(leader: NodeId | null, term: Term, now: Millis): void {
    this.#preference.saw(leader, term, now);
  }

  /** @param eligibility whether this node may hold the VIP. */
  check(status: RaftStatus, state: ClusterState, eligibility: Eligibility, now: Millis): void {
    if (this.#busy || status.role !== 'leader' || status.transferTarget !== null) return;
    if (this.#leading?.term !== status.term) this.#leading = { term: status.term, since: now };
    // While too many voters cannot write to their disks, no election can succeed. Giving up the
    // leadership would then leave no leader, and no change could be committed either.
    if (isElectionBlocked(status, false)) return;
    const { routeRank } = eligibility;
    const isBetter = (peer: PeerStatus): boolean =>
      ableToLead(peer, status, state) &&
      !isImpaired(peer) &&
      (isImpaired({ eligibility }) || outranks(peer.eligibility?.routeRank, routeRank));
    const eligible = eligibility.eligible && !status.peers.some(isBetter);
    const successor = eligible
      ? this.#preference.successor(withoutLeaving(status, state), state, now, routeRank)
      : // A leader that cannot write cannot vote either, so the others must be a quorum.
        isDiskIneligible(eligibility) && !othersCanElect(status)
        ? null
        : bestSuccessor(status, state);
    if (successor !== null) {
      const event = eligible ? 'node.handed-to-preferred' : 'node.handed-on';
      const why = eligible ? 'a preferred host is eligible again' : reasonToLeave(eligibility);
      const handOn = this.#handOn(successor, why, eligibility).catch((error: unknown) => {
        this.#preference.refused(successor);
        throw error;
      });
      this.#run(event, { to: successor }, handOn);
      return;
    }
    if (isDiskIneligible(eligibility)) return;
    const ids = learnersToPromote(status, state);
    const repair = ids.length > 0 ? null : nextRepair(status, state, now - this.#leading.since);
    if (!this.#isTimeFor(repair?.promotes ?? ids, status, now)) return;
    if (repair !== null) this.#repair(repair);
    else if (ids.length > 0) {
      this.#run('node.promoted', { ids }, this.#ports.propose({ type: 'promote-members', ids }));
    }
  }

  /**
   * Transfers the leadership to `to`. If the reason is that this leader's disk has failed, the
   * other voters first test their own disks (`canStop`), since they must write to elect a
   * successor. Disks on shared storage fail together, and an idle follower may not have noticed
   * yet.
   */
  #handOn(to: NodeId, why: string, own: Eligibility): Promise<unknown> {
    const { handOn, canStop } = this.#ports;
    if (canStop === undefined || !isDiskIneligible(own)) return handOn(to, why);
    return canStop().then(({ ok, reason }) => {
      if (!ok) throw transferRefused(reason);
      return handOn(to, why);
    });
  }

  #repair({ step, action, why }: Repair): void {
    const { handOn, propose } = this.#ports;
    if (step.type !== 'transfer') this.#run('member.repair', { action, why }, propose(step));
    else this.#run('node.handed-on', { to: step.to }, handOn(step.to, why));
  }

  #isTimeFor(ids: readonly NodeId[], { peers, term }: RaftStatus, now: Millis): boolean {
    if (ids.length === 0) {
      this.#ready = null;
      return true;
    }
    if (this.#ready?.term !== term) this.#ready = { term, since: now };
    const isSteady = peers.every(({ id, steadyMs }) => !ids.includes(id) || steadyMs >= STEADY_MS);
    return isSteady || now - this.#ready.since >= MAX_WAIT_MS;
  }

  #run(event: string, fields: Readonly<Record<string, unknown>>, work: Promise<unknown>): void {
    this.#busy = true;
    const { log } = this.#ports;
    work
      .then(
        () => log.info(event, fields),
        (error: unknown) => log.warn(`${event}-not`, { ...fields, why: describeError(error) }),
      )
      .finally(() => {
        this.#busy = false;
      });
  }
}

function reasonToLeave(eligibility: Eligibility): string {
  const isOutranked = eligibility.eligible && !isImpaired({ eligibility });
  return isOutranked ? 'another member has more of its BGP sessions' : eligibility.reason;
}
