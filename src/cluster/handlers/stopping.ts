/**
 * Answers whether a member can stop, and gives it the *turn*: the permission to stop, which only
 * one member has at a time. Before the leader lets a voter stop, every other voter proves that it
 * can still write to its disk, because the quorum will depend on them. A voter that gets the turn
 * records that itself, so a new leader can learn of the turn from it. The turn ends when that
 * voter's agent stops.
 */
import { defined } from '../../base/assert.ts';
import { type Millis, within } from '../../base/clock.ts';
import type { NodeId } from '../../raft/types.ts';
import { RESTARTS_WITHIN_MS, type TurnFacts, unreachableIdsOf } from '../grants/stop-turns.ts';
import { memberNamed } from '../membership/changes.ts';
import {
  ackedReports,
  knownVoters,
  stopVerdict,
  type Voter,
  type VoterReport,
  votersOf,
} from '../membership/survival.ts';
import type { Verdict, VoterCheck } from '../operations.ts';
import { diskUnwritable } from '../reasons.ts';
import { votes } from '../state/roles.ts';
import { type Member, memberById } from '../state/state.ts';
import type { ControlPorts } from './ports.ts';
import { leaderElsewhere, requireKnowingLeader, requireLeader, stateOf } from './preconditions.ts';

const WRITE_WITHIN_MS: Millis = 2_000;
const REPLY_WITHIN_MS: Millis = 4_000;

export async function canStop(ports: ControlPorts, name: string | null): Promise<Verdict> {
  const leader = await leaderElsewhere(ports);
  const { selfId } = ports.node.view();
  const asked = name ?? memberById(stateOf(ports), selfId)?.name;
  if (asked === undefined) return { ok: true, reason: 'this node is not a member' };
  if (leader !== null) return leader.canStop(asked);
  await requireKnowingLeader(ports);
  const member = memberNamed(stateOf(ports), asked);
  const known = stopVerdict(knownVoters(ports.node), member, selfId);
  return known.ok ? stopVerdict(await checkedVoters(ports, member), member, selfId) : known;
}

export async function requestStopTurn(ports: ControlPorts, name: string): Promise<Verdict> {
  await requireKnowingLeader(ports);
  const turns = defined(ports.stopTurns, 'the stop turns');
  const member = memberNamed(stateOf(ports), name);
  const reason = turns.refusal(member, turnFacts(ports, knownVoters(ports.node)));
  if (reason !== null) return { ok: false, reason };
  const verdict = turns.request(member, turnFacts(ports, await checkedVoters(ports, member)));
  if (!verdict.ok || !votes(member)) return verdict;

  const { term } = ports.node.view();
  const isRunning = acked(ports)(member.id) !== null;
  if (isRunning && (await ask(ports, member.id, true)) === null) {
    return { ok: false, reason: `${name} does not answer` };
  }
  // The turn is refused if the term has changed while the voter was being told. In between, another
  // leader may have found this voter still available, and let a second voter stop. If both stopped,
  // the quorum could be lost.
  return ports.node.view().term === term
    ? verdict
    : { ok: false, reason: 'the leader has changed' };
}

/**
 * A voter's answer to the leader's check. With `hasTurn`, the voter notes that it is about to stop.
 * Otherwise it tests whether it can write to its disk.
 */
export async function checkVoter(
  { node, clock }: ControlPorts,
  hasTurn: boolean,
): Promise<VoterCheck> {
  if (hasTurn) node.expectStop();
  else if ((await within(clock, WRITE_WITHIN_MS, node.checkDisk())) === null) {
    return { eligible: false, ...diskUnwritable('its disk is too slow') };
  }
  const { eligible, reason, code = '' } = node.reportedEligibility();
  return { eligible, reason, code };
}

/**
 * Lists the voters, and whether each is available. If `member`, which wants to stop, is a voter,
 * the quorum will depend on the other voters. Each of those that seems available is then asked
 * first, to confirm that it still is.
 */
export async function checkedVoters(ports: ControlPorts, member: Member): Promise<Voter[]> {
  const asked = votes(member) ? knownVoters(ports.node) : [];
  const answers = asked
    .filter(({ id, absence }) => id !== member.id && absence === null)
    .map(async ({ id }) => [id, await ask(ports, id, false)] as const);
  const fresh = new Map(await Promise.all(answers));
  requireLeader(ports);
  const latest = acked(ports);
  // A voter may have got the turn to stop, or have failed, since it answered. So each voter's
  // answer is compared with the leader's latest knowledge, and the worse of the two counts.
  const known = knownVoters(ports.node);
  const checked = votersOf(stateOf(ports), (id) =>
    fresh.has(id) ? (fresh.get(id) ?? null) : latest(id),
  );
  return known.map((voter, at) => {
    const other = defined(checked[at], 'the same voter');
    return other.absence === null ? voter : other;
  });
}

function acked({ node }: ControlPorts): (id: NodeId) => VoterReport {
  return ackedReports(node.raftStatus(), node.reportedEligibility());
}

async function ask(ports: ControlPorts, id: NodeId, hasTurn: boolean): Promise<VoterReport> {
  const { clock, voter } = ports;
  if (voter === undefined) return acked(ports)(id);
  const call = (): Promise<VoterCheck> => voter(id).checkVoter({ hasTurn });
  // The call is tried twice, because the first one may find that an idle connection has been
  // closed.
  const answer = call()
    .catch(call)
    .catch(() => null);
  return within(clock, REPLY_WITHIN_MS, answer);
}

function turnFacts({ node, clock, grantor }: ControlPorts, voters: readonly Voter[]): TurnFacts {
  const view = node.view();
  const { peers } = node.raftStatus();
  return {
    state: view.state,
    voters,
    hosts: grantor?.hosts(view) ?? null,
    unreachableIds: unreachableIdsOf(peers),
    isLost: (id) => peers.some((it) => it.id === id && it.silentMs >= RESTARTS_WITHIN_MS),
    isStopping: (id) => grantor?.isStopping(id) === true,
    nowMs: view.atMs,
    nowWallMs: clock.wallNow(),
  };
}
