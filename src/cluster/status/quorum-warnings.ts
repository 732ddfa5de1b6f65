/** Findings about members and their quorum. Pure. */

import { abridged } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import { isSpeaker, votes, withoutSpeakers } from '../state/roles.ts';
import { memberById } from '../state/state.ts';
import type { MemberStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';

const majorityOf = (voters: readonly unknown[]): number => Math.floor(voters.length / 2) + 1;

/** The finding of a joining node that has not received the cluster's state yet. */
export function joining({ view }: StatusFacts): Detection {
  const addresses = view.state.members.map(({ name, address }) => `${name} at ${address}`);
  const members = addresses.length === 0 ? 'the members' : abridged(addresses);
  return {
    code: 'member-joining',
    message: 'this node has joined and is waiting for the leader',
    remedy: `check that it can reach ${members}, and that they can reach its own gRPC port`,
  };
}

/** @param areServicesDown whether no Service VIP is served either */
export function noQuorum(
  { view }: StatusFacts,
  members: readonly MemberStatus[],
  areServicesDown: boolean,
): Detection {
  const voters = members.filter(votes);
  const names = voters.map((voter) => voter.name).join(', ');
  const hasVip = view.state.spec.vips.length > 0;
  const effect = hasVip ? 'the VIP is down' : 'changes to Services wait';
  return {
    code: 'no-quorum',
    severity: hasVip || areServicesDown ? 'down' : 'degraded',
    message:
      `no quorum, so ${effect}: ${majorityOf(voters)} of ${voters.length} voters (${names}) must ` +
      'run and reach each other on their gRPC port',
  };
}

/**
 * Suggests `holdfast recover`, the last resort after a lost quorum, and states its risk. Only a
 * voter suggests it, once it has tried to reach its peers and too few have answered.
 */
export function recoveryAdvice(
  { view, local }: StatusFacts,
  members: readonly MemberStatus[],
): Detection[] {
  const others = withoutSpeakers(members).filter(({ id }) => id !== view.selfId);
  const isVoter = memberById(view.state, view.selfId)?.joinsAs === 'voter';
  if (!isVoter || others.length === 0 || local.isChartPod || local.isStarting) return [];
  const voters = members.filter(votes);
  const running = voters.filter(({ reachable }) => reachable === true);
  if (running.length >= majorityOf(voters)) return [];
  const names = others.map(({ name }) => name).join(',');
  const remedy =
    'only if the quorum is permanently lost: stop this agent and run `holdfast recover ' +
    `--force-new-cluster --fenced ${names} --yes\` here; if one of these still ` +
    'runs, two hosts may hold the VIP; changes not replicated to this host are lost';
  return [{ code: 'recovery-possible', message: 'too few voters answer', remedy }];
}

export function unreachableMembers(members: readonly MemberStatus[]): Detection[] {
  return withoutSpeakers(members)
    .filter((member) => member.reachable === false)
    .map(({ name, address }) => ({
      code: 'member-unreachable',
      subject: name,
      message: `${name} (${address}) is not reachable`,
    }));
}

/**
 * Reports unreachable speakers as advice, and not as a fault. It is normal for workers to come and
 * go, and their Service VIPs move to other members.
 */
export function speakerAdvice(members: readonly MemberStatus[]): Detection[] {
  const down = members.filter((member) => isSpeaker(member) && member.reachable === false);
  if (down.length === 0) return [];
  const message = `unreachable speakers: ${abridged(down.map(({ name }) => name))}`;
  return [{ code: 'speakers-unreachable', message }];
}

/**
 * Advice about too few voters, or an even number of them. Where few voters can be a deliberate
 * choice, as with the Helm chart, `status` gives no such advice and leaves it to `doctor`.
 *
 * @param isKept whether the VIPs stay up without a quorum
 */
export function voterAdvice(
  { local }: StatusFacts,
  members: readonly MemberStatus[],
  failuresLeft: number | null,
  isKept: boolean,
): Detection[] {
  const voters = members.filter(votes).length;
  if (local.isChartPod && voters < 3) return [];
  const learners = members.filter(
    (member) => member.role === 'learner' && member.reachable !== false,
  );
  const code = 'too-few-voters';
  if (learners.length > 0 && voters === 1) {
    const names = learners.map((member) => member.name).join(', ');
    const reason = 'two voters would survive no failure';
    const message = `${names} will vote once another host has joined: ${reason}`;
    return [{ code, message, remedy: '`holdfast join --role witness` on a third host is enough' }];
  }
  if (voters === 1) {
    const message = 'one voter survives no failure';
    return isKept ? [] : [{ code, message, remedy: 'join two more hosts' }];
  }
  if (voters % 2 === 0 && !local.isChartPod) {
    return [{ code, message: `${voters} voters survive no more failures than ${voters - 1}` }];
  }
  if (failuresLeft !== 0) return [];
  const message = isKept
    ? 'if another voter fails, Services keep their addresses, but changes to them wait'
    : 'the next failure of a voter stops the VIP';
  return [{ code: 'no-spare-voter', message }];
}
