/** What `status` says about members whose histories differ. Pure. */
import type { NodeId } from '../../raft/types.ts';
import { readLog } from '../findings/definition.ts';
import type { Detection } from '../findings/finding.ts';
import { isSpeaker } from '../state/roles.ts';
import { type Member, memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';

const code = 'log-rolled-back';
const cause = 'as after the restore of a VM snapshot or a backup';

export interface HistoryFacts {
  readonly view: ClusterView;
  /** The other members that have reported another history. */
  readonly divergedIds: readonly NodeId[];
  readonly name: string;
  readonly isChartPod?: boolean;
}

export function historyAlarms(facts: HistoryFacts): Detection[] {
  const { view, divergedIds, isChartPod = false } = facts;
  if (view.divergence !== undefined) return [ownAlarm(facts)];
  const diverged = divergedIds.flatMap((id) => memberById(view.state, id) ?? []);
  if (!view.quorum) return diverged.flatMap((it) => (isSpeaker(it) ? [] : undecided(it, facts)));
  if (view.role !== 'leader') return [];
  return diverged.map((member) => ({
    ...(isSpeaker(member) ? reloading : excluded)(member.name, isChartPod),
    isShared: true,
  }));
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
    remedy: 'if this lasts, upgrade the voters to 0.10.0 or later',
  };
}

function excluded(name: string, isChartPod: boolean): Detection {
  return {
    code,
    subject: name,
    scope: 'cluster',
    message:
      `the Raft log of ${name} has entries that the other voters lack, ${cause}: it keeps ` +
      'them, and neither votes nor holds a VIP',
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
