/**
 * Lets many agents restart at once without resetting a connection. The leader allows one handover
 * at a time, and makes a member wait while another one that it depends on is down. Turns are advice
 * that the leader keeps in memory: who may hold a VIP does not depend on them. Unless the cluster
 * cannot spare the member, every wait must end by itself or name the command that ends it.
 */

import type { Millis, NodeId } from '../../raft/types.ts';
import { survival, type Voter } from '../membership/survival.ts';
import type { Verdict } from '../operations.ts';
import { recentOwners } from '../state/former-owners.ts';
import { votes } from '../state/roles.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import type { ClusterState, Member } from '../state/state.ts';
import { allVips, type Host, responderFailed } from './host.ts';

/** A member that has not stopped by then loses its turn. */
export const TURN_MS: Millis = 10_000;
/** A member gets one turn in this time, so that it cannot keep the others waiting. */
const TURN_EVERY_MS: Millis = 2 * TURN_MS;
/** A member that has been silent, or unable to take VIPs, for less than this is expected back. */
export const RESTARTS_WITHIN_MS: Millis = 30_000;

export interface TurnFacts {
  readonly state: Pick<ClusterState, 'members' | 'services'>;
  readonly voters: readonly Voter[];
  /** The live members; null while the leader issues no grants. */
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
  #turn: { readonly member: Member; readonly untilMs: Millis } | null = null;
  /** When the recent turns began, by member. */
  readonly #startedAt = new Map<NodeId, Millis>();
  /** Since when each request has found a member running, but unable to take VIPs. */
  readonly #unreadySince = new Map<NodeId, Millis>();
  #askedAt = Number.NEGATIVE_INFINITY;

  hasTurn(id: NodeId, nowMs: Millis): boolean {
    return this.#turn?.member.id === id && nowMs < this.#turn.untilMs;
  }

  /** Why the member must wait; null if it would get the turn. */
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
    // Since then, a member may have recovered and restarted.
    if (nowMs - this.#askedAt > RESTARTS_WITHIN_MS) this.#unreadySince.clear();
    this.#askedAt = nowMs;
    for (const member of facts.state.members) {
      if (!isUnready(member, facts)) this.#unreadySince.delete(member.id);
      else if (!this.#unreadySince.has(member.id)) this.#unreadySince.set(member.id, nowMs);
    }
  }

  /** Waiting does not bring back a member that is switched off, or has a lasting fault. */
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
 * Silence may be a stall of the member or of the leader. The next member would then stop at the
 * same time, and could get this one's VIPs just before. Without VIPs, members may send no reports.
 */
function hasStopped({ id }: Member, { state, unreachableIds, isStopping }: TurnFacts): boolean {
  const hasVips = (state.services ?? noServices).allocations.size > 0;
  return unreachableIds.has(id) && (!hasVips || isStopping(id));
}

/** Whether the member is down, or stopping and no longer accepts VIPs. */
function hasLeft({ id, draining }: Member, { hosts, unreachableIds }: TurnFacts): boolean {
  return unreachableIds.has(id) || (!draining && hosts?.get(id)?.refuses.has(allVips) === true);
}

/** Whether the member answers, but takes no VIPs: it starts or stops, or its disk hangs. */
function isUnready(member: Member, facts: TurnFacts): boolean {
  if (facts.hosts === null || facts.unreachableIds.has(member.id)) return false;
  const host = facts.hosts.get(member.id);
  return host === undefined || host.stability === 'unconfirmed' || hasLeft(member, facts);
}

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
  const { nodeIds } = services;
  const candidates = others
    .filter(({ id }) => isExpected(id))
    .filter(
      ({ id, draining, joinsAs }) =>
        !draining && joinsAs !== 'witness' && (nodeIds.length === 0 || nodeIds.includes(id)),
    );
  for (const [address, { owner, revoked }] of services.assignments) {
    if (revoked || absentIds.has(owner)) return `${address} is moving`;
    const vip = owner === member.id ? services.allocations.get(address) : undefined;
    if (vip === undefined) continue;
    // On a third host, the VIP's older connections would have to pass through the stopped member.
    const formerIds = recentOwners(services, address, nowWallMs);
    const eligible = candidates.filter(({ id }) => isEligible(id, vip));
    const [latest] = formerIds.flatMap((former) => eligible.filter(({ id }) => id === former));
    const successors = latest === undefined ? eligible : [latest];
    const [first] = successors;
    const isAway = ({ id }: Member): boolean => absentIds.has(id) || isStarting(hosts.get(id), vip);
    if (first === undefined || !successors.every(isAway)) continue;
    // It lasts while that member's agent keeps restarting.
    const remedy = `if that lasts, run \`holdfast member drain ${first.name}\``;
    return `${first.name} cannot take ${address} over yet; ${remedy}`;
  }
  return null;
}

/** A voter that the cluster needs even while all others are well has nothing to wait for. */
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

/** A lasting fault does not count, because waiting would not help. */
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
