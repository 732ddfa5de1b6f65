/**
 * The leader's side of `member remove`, `promote` and `set`. Each first checks that the quorum and
 * the VIP would survive the change.
 */

import { OperatingError } from '../../base/errors.ts';
import { PRIORITY_LIMIT } from '../../raft/roles/election-timer.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Host } from '../grants/host.ts';
import { keptVips } from '../grants/kept-vips.ts';
import type { ClusterNode } from '../node/node.ts';
import type {
  MemberRemoveRequest,
  MemberSetRequest,
  MemberSetResult,
  PromotedMember,
} from '../operations.ts';
import { notLeader, wouldLoseQuorum } from '../refusals.ts';
import { badRequest } from '../requests.ts';
import { isLastVoter, lastVoter } from '../state/apply.ts';
import { isSpeaker, votes, withoutSpeakers } from '../state/roles.ts';
import { type ClusterState, type Member, memberByName } from '../state/state.ts';
import { addressProblem, refuseVipAsAddress } from './admission.ts';
import { refuseForeignHost } from './member-hosts.ts';
import { bestSuccessor, isCaughtUp, MAX_VOTERS } from './promotion.ts';
import { knownVoters, survivalOfRemoval, type Voter } from './survival.ts';

/** @throws OperatingError `member-unknown` */
export function memberNamed(state: ClusterState, name: string): Member {
  const member = memberByName(state, name);
  if (member !== undefined) return member;
  const names = state.members.map((each) => each.name);
  throw new OperatingError({
    code: 'member-unknown',
    message: `there is no member named ${name}`,
    hint: `the members are ${names.join(', ')}`,
  });
}

/** @throws OperatingError (as a rejection) last-voter, would-lose-quorum, not-leader and others */
export async function removeMember(
  node: ClusterNode,
  request: MemberRemoveRequest,
  voters: readonly Voter[] = knownVoters(node),
): Promise<{ readonly removed: string }> {
  const { state } = node.view();
  const member = memberNamed(state, request.name);
  const status = node.raftStatus();
  if (isLastVoter(state, member)) throw new OperatingError(lastVoter(member));
  const { spareVotes, absences } = survivalOfRemoval(voters, member.id);
  if (votes(member) && !request.force && spareVotes < 0) {
    const hint = 'restore those voters first, or repeat it with --force if they never come back';
    throw wouldLoseQuorum(member.name, absences, hint);
  }
  if (!request.force && isLastToHold(state, member)) throw lastHolder(member.name);
  if (member.id === status.id && bestSuccessor(status, state) !== null) {
    await handOver(node, 'it is being removed');
  }
  await node.propose({ type: 'remove-member', id: member.id });
  return { removed: member.name };
}

/** @throws OperatingError (as a rejection) not-caught-up, and a proposal's */
export async function promoteMember(node: ClusterNode, name: string): Promise<PromotedMember> {
  const member = memberNamed(node.view().state, name);
  if (isSpeaker(member)) {
    throw new OperatingError({
      code: 'not-a-learner',
      message: `${name} is a speaker and cannot be promoted`,
      hint: 'run `holdfast leave` and `holdfast reset --yes` there, then join with a voter token',
    });
  }
  const isLearner = member.role === 'learner';
  if (isLearner) {
    if (!isCaughtUp(node.raftStatus(), member.id)) throw notCaughtUp(member);
    await node.propose({ type: 'promote-members', ids: [member.id] });
  }
  const voters = node.view().state.members.filter(votes).length;
  return { promoted: name, changed: isLearner, voters, warnings: voterWarnings(voters) };
}

function voterWarnings(voters: number): readonly string[] {
  const warnings: string[] = [];
  if (voters % 2 === 0) {
    warnings.push(
      `${voters} voters survive no more failures than ${voters - 1}: join another host, ` +
        'or a witness with `holdfast join --role witness`',
    );
  }
  if (voters > MAX_VOTERS) {
    warnings.push(`more than ${MAX_VOTERS} voters slow down every change for little benefit`);
  }
  return warnings;
}

/**
 * @param hosts the live members, from which a drain tells which Service VIPs stay
 * @throws OperatingError (as a rejection) bad-request, member-alive, nobody-else, a proposal's
 */
export async function setMember(
  node: ClusterNode,
  request: MemberSetRequest,
  hosts: ReadonlyMap<NodeId, Host> | null = null,
): Promise<MemberSetResult> {
  const { state } = node.view();
  const { name, priority, address, draining, force } = request;
  const member = memberNamed(state, name);
  if (priority !== null && !(Number.isInteger(priority) && Math.abs(priority) <= PRIORITY_LIMIT)) {
    throw badRequest(`a priority is a number from ${-PRIORITY_LIMIT} to ${PRIORITY_LIMIT}`);
  }
  if (address !== null && address !== member.address) checkMove(node, member, address);
  const plain = { type: 'set-member', id: member.id, priority, address, draining } as const;
  const forced = { ...plain, isDrainForced: true } as const;
  const wasForced = member.draining && member.isDrainForced === true;
  const kept = draining === true && !wasForced ? keptVips(state, hosts, member.id) : [];
  const isForced = force && draining === true;
  if (draining === true && !member.draining && member.id === node.view().selfId) {
    const successor = bestSuccessor(node.raftStatus(), state);
    const holdsVip = state.spec.vips.length > 0;
    if (successor === null && holdsVip && !force) throw noSuccessor(name);
    if (successor !== null) await handOver(node, 'it is being drained');
  }
  const { changed } = await node.propose(isForced ? forced : plain);
  return { name, changed, ...(!isForced && kept.length > 0 && { keptVips: kept }) };
}

/**
 * Transfers the leadership and the VIP before this leader is removed or drained, so that clients
 * need not wait for its lease to expire. Then throws `not-leader`, which makes the command repeat
 * its request on the new leader.
 */
async function handOver(node: ClusterNode, why: string): Promise<never> {
  const leader: NodeId = await node.transfer(null, why);
  throw notLeader(node.view().state, leader);
}

/**
 * Checks an operator's change of a member's address. A running member reports its own address, so
 * an operator may set it only while the member is unreachable.
 */
function checkMove(node: ClusterNode, member: Member, address: string): void {
  const problem = addressProblem(address);
  if (problem !== null) throw badRequest(problem);
  const { state } = node.view();
  refuseVipAsAddress(state, address);
  refuseForeignHost(
    member.joinsAs,
    address,
    state.members.filter(({ id }) => id !== member.id),
  );
  const peer = node.raftStatus().peers.find(({ id }) => id === member.id);
  if (peer !== undefined && !peer.recentlyActive) return;
  throw new OperatingError({
    code: 'member-alive',
    message: `${member.name} is alive at ${member.address}; nothing was changed`,
    hint: 'change `advertise` in its agent.yaml and start its agent again, then repeat this',
  });
}

function notCaughtUp({ name, address }: Member): OperatingError {
  return new OperatingError({
    code: 'not-caught-up',
    message: `${name} has not caught up with the log; promoting it would risk the quorum`,
    hint: `check that its agent is running and reachable at ${address}, then retry`,
  });
}

/** Whether all other members are witnesses or drained, and so cannot hold the VIP. */
function isLastToHold(state: ClusterState, member: Member): boolean {
  const couldHold = ({ role, joinsAs, draining }: Member): boolean =>
    !draining && role !== 'witness' && (role === 'voter' || joinsAs === 'voter');
  const others = withoutSpeakers(state.members).filter(({ id }) => id !== member.id);
  return couldHold(member) && others.length > 0 && !others.some(couldHold);
}

function lastHolder(name: string): OperatingError {
  return new OperatingError({
    code: 'nobody-else',
    message: `without ${name} no member could hold the VIP: the others are witnesses or drained`,
    hint: 'undrain or join another host first, or use --force to leave the VIP without a holder',
  });
}

function noSuccessor(name: string): OperatingError {
  return new OperatingError({
    code: 'nobody-else',
    message: `${name} holds the VIP, and no other voter could; nothing was changed`,
    hint: 'see `holdfast status` for the reason, or use --force to leave the VIP without a holder',
  });
}
