/**
 * Makes agents stop one after the other, so that an upgrade of all of them resets no connection.
 *
 * Suppose that n1 and n2 stop at the same time. n1's VIP could move to n2 and at once on to n3. The
 * VIP's oldest connections would then have to pass from n3 through n2 to n1, and would be reset
 * because n2's agent is gone. So an agent first asks the leader for a *turn*. The leader gives out
 * one turn at a time. It also makes a member wait while another member is down whose vote is
 * needed, or which should take over the first member's VIPs.
 *
 * Turns are only advice, and the leader keeps them in memory. The right to hold a VIP does not
 * depend on them. Every wait must end by itself, or its reason must name the command that ends it.
 * The one exception is a voter without which the cluster would fail.
 */

import type { Millis, NodeId } from '../../raft/types.ts';
import { survival, type Voter } from '../membership/survival.ts';
import type { Verdict } from '../operations.ts';
import { recentOwners } from '../state/former-owners.ts';
import { votes } from '../state/roles.ts';
import { type Allocation, noServices } from '../state/services.ts';
import { recordedStates, treatment } from '../state/serving.ts';
import type { ClusterState, Member } from '../state/state.ts';
import { allVips, type Host, responderFailed } from './host.ts';

/** A member loses its turn if it has not stopped within this time. */
export const TURN_MS: Millis = 10_000;
/**
 * A member gets at most one turn in this time, so that one member cannot keep all other members
 * waiting by asking again and again.
 */
const TURN_EVERY_MS: Millis = 2 * TURN_MS;
/**
 * The longest that a restart is assumed to take. Other members wait this long for a member that is
 * silent or cannot take VIPs, and then stop without it.
 */
export const RESTARTS_WITHIN_MS: Millis = 30_000;

export interface TurnFacts {
  readonly state: Pick<ClusterState, 'members' | 'services'>;
  readonly voters: readonly Voter[];
  /** The live members; null while the leader cannot issue grants, as just after its election. */
  readonly hosts: ReadonlyMap<NodeId, Host> | null;
  readonly unreachableIds: ReadonlySet<NodeId>;
  /** Whether the member has been silent for longer than a restart takes. */
  readonly isLost: (id: NodeId) => boolean;
  /** Whether the member's last report said that its agent is stopping. */
  readonly isStopping: (id: NodeId) => boolean;
  readonly nowMs: Millis;
  readonly nowWallMs: number;
}

export class StopTurns {
  /**
   * The latest turn. Set by {@link request}; cleared when another member finds that it has ended.
   */
  #turn: { readonly member: Member; readonly untilMs: Millis } | null = null;
  /** By member, when its last turn began. Entries are dropped after `TURN_EVERY_MS`. */
  readonly #startedAt = new Map<NodeId, Millis>();
  /**
   * By member, since when it has been reachable but unable to take VIPs. The leader checks this
   * only when some member asks for a turn. So the time is that of the first check that found the
   * member unable, with no check since then finding it able.
   */
  readonly #unreadySince = new Map<NodeId, Millis>();
  /** When any member last asked for a turn. */
  #askedAt = Number.NEGATIVE_INFINITY;

  hasTurn(id: NodeId, nowMs: Millis): boolean {
    return this.#turn?.member.id === id && nowMs < this.#turn.untilMs;
  }

  /** Why the member must wait; null if it would get the turn. This does not take the turn. */
  refusal(member: Member, facts: TurnFacts): string | null {
    const { nowMs } = facts;
    this.#noteUnready(facts);
    const queued = this.hasTurn(member.id, nowMs)
      ? null
      : (this.#otherTurn(member, facts) ?? this.#recentTurn(member, nowMs));
    return queued ?? obstacle(member, facts, (id) => this.#isExpected(id, facts));
  }

  request(member: Member, facts: TurnFacts): Verdict {
    const { nowMs } = facts;
    const reason = this.refusal(member, facts);
    if (reason !== null) return { ok: false, reason };
    if (!this.hasTurn(member.id, nowMs)) {
      this.#turn = { member, untilMs: nowMs + TURN_MS };
      this.#startedAt.set(member.id, nowMs);
    }
    return { ok: true, reason: `no handover needs ${member.name}` };
  }

  #noteUnready(facts: TurnFacts): void {
    const { nowMs } = facts;
    // If no member has asked for a turn for a long time, nobody has been checked meanwhile, so the
    // recorded times are dropped. A member that could not take VIPs then, and cannot now, may have
    // recovered in between and just be restarting again.
    if (nowMs - this.#askedAt > RESTARTS_WITHIN_MS) this.#unreadySince.clear();
    this.#askedAt = nowMs;
    for (const member of facts.state.members) {
      if (!isUnready(member, facts)) this.#unreadySince.delete(member.id);
      else if (!this.#unreadySince.has(member.id)) this.#unreadySince.set(member.id, nowMs);
    }
  }

  /**
   * Whether an absent member is likely to be back soon. Waiting is pointless for a member that is
   * switched off or has a lasting fault.
   */
  #isExpected(id: NodeId, { hosts, isLost, nowMs }: TurnFacts): boolean {
    if (isLost(id) || hosts?.get(id)?.refuses.has(responderFailed)) return false;
    return nowMs - (this.#unreadySince.get(id) ?? nowMs) < RESTARTS_WITHIN_MS;
  }

  #recentTurn({ id, name }: Member, nowMs: Millis): string | null {
    for (const [other, at] of this.#startedAt) {
      if (nowMs - at >= TURN_EVERY_MS) this.#startedAt.delete(other);
    }
    return this.#startedAt.has(id) ? `${name} has just had a turn` : null;
  }

  #otherTurn({ id }: Member, facts: TurnFacts): string | null {
    const turn = this.#turn;
    if (turn === null || turn.member.id === id) return null;
    const hasEnded = facts.nowMs >= turn.untilMs || hasStopped(turn.member, facts);
    if (!hasEnded) return `${turn.member.name} is about to stop`;
    this.#turn = null;
    return null;
  }
}

/**
 * Whether the member that has the turn has really stopped, so that the next member may go.
 *
 * Silence alone does not prove that, because the member or the leader may only have stalled. Both
 * members would then stop at the same time. So the member must also have reported that it is
 * stopping. In a cluster without Service VIPs, members may send no reports, and silence must do.
 */
function hasStopped({ id }: Member, { state, unreachableIds, isStopping }: TurnFacts): boolean {
  const hasVips = (state.services ?? noServices).allocations.size > 0;
  return unreachableIds.has(id) && (!hasVips || isStopping(id));
}

/** Whether the member is unreachable, or refuses all VIPs without being drained, as in a stop. */
function hasLeft({ id, draining }: Member, { hosts, unreachableIds }: TurnFacts): boolean {
  return unreachableIds.has(id) || (!draining && hosts?.get(id)?.refuses.has(allVips) === true);
}

/**
 * Whether the member answers heartbeats but cannot take VIPs, as when its agent is starting or
 * stopping, or its disk hangs.
 */
function isUnready(member: Member, facts: TurnFacts): boolean {
  if (facts.hosts === null || facts.unreachableIds.has(member.id)) return false;
  const host = facts.hosts.get(member.id);
  return host === undefined || host.stability === 'unconfirmed' || hasLeft(member, facts);
}

/** Why it would do harm if the member stopped now, apart from other members' turns; else null. */
function obstacle(
  member: Member,
  facts: TurnFacts,
  isExpected: (id: NodeId) => boolean,
): string | null {
  const { state, hosts, nowWallMs } = facts;
  const services = state.services ?? noServices;
  const others = state.members.filter(({ id }) => id !== member.id);
  const absent = others.filter((other) => hasLeft(other, facts));
  const returning = absent.filter(({ id }) => isExpected(id));
  const missingVote = votes(member) ? voteObstacle(member, returning, facts) : null;
  if (missingVote !== null) return missingVote;
  if (services.allocations.size === 0) return null;
  if (hosts === null) return 'the leader is not ready';

  const absentIds = new Set(absent.map(({ id }) => id));
  const statesOf = recordedStates(state);
  const candidates = others.filter(({ id }) => isExpected(id));
  for (const [address, { owner, revoked }] of services.assignments) {
    if (revoked || absentIds.has(owner)) return `${address} is moving`;
    const vip = owner === member.id ? services.allocations.get(address) : undefined;
    if (vip === undefined) continue;
    // If the VIP has recently come here from another host, it must go back to that host, which may
    // still have connections to it. If the VIP went to a third host, the packets of those
    // connections would have to pass through the member that is about to stop.
    const formerIds = recentOwners(services, address, nowWallMs);
    const eligible = candidates.filter(({ id }) => treatment(statesOf(id, vip), 'takes') === '-');
    const [latest] = formerIds.flatMap((former) => eligible.filter(({ id }) => id === former));
    const successors = latest === undefined ? eligible : [latest];
    const [first] = successors;
    const isAway = ({ id }: Member): boolean => absentIds.has(id) || isStarting(hosts.get(id), vip);
    if (first === undefined || !successors.every(isAway)) continue;
    // If the awaited member's agent keeps crashing and restarting, this wait never ends by itself.
    const remedy = `if that lasts, run \`holdfast member drain ${first.name}\``;
    return `${first.name} cannot take ${address} over yet; ${remedy}`;
  }
  return null;
}

/**
 * Why a voter must not stop yet because of the other voters; null if it may stop. It waits while
 * another voter is restarting. It also waits if another voter is absent, and its own stop would
 * then leave the cluster without a quorum, or without a voter that can hold the control-plane VIP.
 * If its stop would have that effect even with all other voters healthy, as in a cluster of two,
 * waiting would not help, and it may stop.
 */
function voteObstacle(
  member: Member,
  returning: readonly Member[],
  facts: TurnFacts,
): string | null {
  const restarting = returning.find(votes);
  if (restarting !== undefined) return `the voter ${restarting.name} is down`;
  const { spareVotes, holders, absences } = survival(facts.voters, member.id);
  const mayHold = facts.voters.some((it) => it.id === member.id && (it.canHold || it.isExcused));
  return spareVotes < 0 || (holders === 0 && mayHold) ? (absences[0] ?? null) : null;
}

/**
 * Whether the member cannot take the VIP yet, but probably soon will. A fault that has lasted for
 * 30 s does not count, because waiting would not help.
 */
function isStarting(host: Host | undefined, { address, pool }: Allocation): boolean {
  if (host === undefined) return true;
  const { stability, fault, refuses, unserved } = host;
  if (stability !== 'recent') return stability === 'unconfirmed';
  return fault !== null || unserved.has(address) || refuses.has(address) || refuses.has(pool);
}

/** The members that have not acknowledged a recent heartbeat. */
export function unreachableIdsOf(
  peers: readonly { readonly id: NodeId; readonly recentlyActive: boolean }[],
): ReadonlySet<NodeId> {
  return new Set(peers.flatMap(({ id, recentlyActive }) => (recentlyActive ? [] : id)));
}
