/**
 * What `status` says about members whose Raft logs contradict each other, as after the restore of a
 * VM snapshot. Such logs are said to have different *histories* (docs/design/rollback.md). Pure.
 */
import type { NodeId } from '../../raft/types.ts';
import { readLog } from '../findings/definition.ts';
import type { Detection } from '../findings/finding.ts';
import { isSpeaker } from '../state/roles.ts';
import { type Member, memberById, memberName } from '../state/state.ts';
import type { ClusterView } from '../view.ts';
import type { DivergedPeer } from './peer-histories.ts';

const code = 'log-rolled-back';
const cause = 'as after the restore of a VM snapshot or a backup';

export interface OtherHistories {
  /** The other members that have reported another history. */
  readonly diverged: readonly DivergedPeer[];
  /**
   * The leaders that have told this member that its log contradicts theirs, and that this member
   * does not believe. A member that believes such a leader leaves Raft or discards its log. It
   * refuses to if too few voters support that leader, which may then itself be the restored host
   * (disputes.ts).
   */
  readonly disputedIds: readonly NodeId[];
}

export interface HistoryFacts extends OtherHistories {
  readonly view: ClusterView;
  readonly name: string;
  readonly isChartPod?: boolean;
}

export function historyAlarms(facts: HistoryFacts): Detection[] {
  const { view, diverged, disputedIds } = facts;
  const disputed = disputedIds.find((id) => !view.quorum || id === view.leader);
  const isUndecided = view.divergence === undefined || view.divergence === 'suspected';
  if (disputed !== undefined && isUndecided) return [disputing(disputed, facts)];
  if (view.divergence !== undefined) return [ownAlarm(facts)];
  if (!view.quorum) {
    const members = diverged.flatMap(({ id }) => memberById(view.state, id) ?? []);
    return members.flatMap((it) => (isSpeaker(it) ? [] : undecided(it, facts)));
  }
  if (view.role !== 'leader') return [];
  return diverged
    .filter(({ id }) => !view.state.removedIds.includes(id))
    .map((peer) => ({ ...peerAlarm(peer, facts), isShared: true }));
}

/**
 * The leader's finding about a member whose log contradicts the leader's. Either of the two may be
 * the host that was restored. If the member has accepted that its own log is the wrong one, and has
 * left Raft, the finding advises resetting the member. Until then, it gives a remedy for each of
 * the two cases.
 */
function peerAlarm({ id, report }: DivergedPeer, facts: HistoryFacts): Detection {
  const { view, name, isChartPod = false } = facts;
  const member = memberById(view.state, id);
  const other = member?.name ?? 'a member that joined later';
  if (report.isExcluded) return excluded(other, isChartPod);
  if (isSpeaker(member) && !report.disputes) return reloading(other, isChartPod);
  return {
    code,
    subject: other,
    scope: 'cluster',
    message:
      `the Raft log of ${name} lacks entries of ${other}, ${cause}: ` +
      `the cluster may have more voters than ${name} knows`,
    remedy:
      `if it has, start them, stop the agent on ${name}, and replace ${name}. ` +
      `Only if there are none left, reset ${other} and join it again`,
  };
}

function disputing(leader: NodeId, { view, name }: HistoryFacts): Detection {
  const other = memberName(view.state, leader);
  return {
    code,
    subject: other,
    message:
      `${other} leads with another Raft log, ${cause}, but shows no majority of the voters: ` +
      `${name} keeps its log, and waits for the other voters`,
    remedy:
      '`holdfast status` names the member that must join again. Only if the other voters are ' +
      `gone or were restored too, reset ${name} now and join it again`,
  };
}

function ownAlarm({ view, name, isChartPod = false }: HistoryFacts): Detection {
  if (view.divergence === 'excluded') return { ...excluded(name, isChartPod), severity: 'unknown' };
  if (view.divergence === 'reloading') return reloading(name, isChartPod);
  if (view.divergence === 'forgotten') {
    return {
      code,
      subject: name,
      severity: 'unknown',
      message: `the voters have no record that ${name} joined, ${cause}: it holds no VIP`,
      remedy: isChartPod
        ? 'wait for this pod to join again'
        : 'stop the agent and run `holdfast reset --yes` here, then the command that ' +
          '`holdfast token create --role speaker --print-join-command` prints on a voter',
    };
  }
  return {
    code,
    subject: name,
    isShared: true,
    message: `the Raft log of ${name} does not match the leader's, ${cause}: it gets no new VIP`,
    remedy:
      'if this lasts, run `holdfast status` on a voter, which names the member that must join again',
  };
}

function excluded(name: string, isChartPod: boolean): Detection {
  return {
    code,
    subject: name,
    scope: 'cluster',
    message:
      `the Raft log of ${name} differs from the other voters', ${cause}: it keeps ` +
      'that log, and neither votes nor holds a VIP',
    remedy: isChartPod
      ? `save its spec with \`kubectl holdfast get spec --local --node ${name}\`, then run ` +
        `\`holdfast member remove ${name}\` in another voter's pod, and it joins again`
      : `on ${name}, save its data with \`holdfast snapshot save FILE\` and ` +
        '`holdfast get spec --local`, stop the agent, run `holdfast reset --yes`, and join ' +
        `again with \`--replace ${name}\``,
  };
}

function reloading(name: string, isChartPod: boolean): Detection {
  const hint = readLog[isChartPod ? 'pod' : 'systemd'].replace('{host}', () => name);
  return {
    code,
    subject: name,
    scope: 'cluster',
    message: `the Raft log of ${name} differs from the leader's, ${cause}: it is being replaced`,
    remedy: `if this lasts, ${hint}`,
  };
}

function undecided({ name: other }: Member, { name }: HistoryFacts): Detection {
  return {
    code,
    subject: other,
    message: `the Raft logs of ${name} and ${other} differ, ${cause}: they form no quorum together`,
    remedy: '`holdfast status` names the member that must join again',
  };
}
