/**
 * Explains why an agent keeps failing after its disk was rolled back, as by the restore of a VM
 * snapshot. The leader's first heartbeat reveals the rollback, so such an agent exits soon after
 * each start. The cause is therefore kept in a file, where `status` and `doctor` find it.
 */
import { type Alarm, alarmFromLine } from '../base/alarm.ts';
import { OperatingError } from '../base/errors.ts';
import type { ClusterNode } from '../cluster/node/node.ts';
import { LogRolledBack } from '../raft/errors.ts';
import { noteRollback, rollbackReason } from '../storage/aside.ts';

export interface RolledBackHost {
  readonly dataDir: string;
  readonly name: string;
  readonly isChartPod: boolean;
}

/**
 * If `error` shows a rollback, records it in the data directory and returns it with a remedy. Any
 * other error is returned unchanged.
 */
export function explainRollback(error: unknown, host: RolledBackHost): unknown {
  if (!(error instanceof LogRolledBack)) return error;
  const { dataDir, name, isChartPod } = host;
  const explained = new OperatingError({
    code: 'log-rolled-back',
    message:
      `the Raft log of ${name} lacks entries that it has acknowledged, as after the restore ` +
      'of a VM snapshot or a backup: its agent stops, and the other members continue',
    hint: isChartPod
      ? `run \`holdfast member remove ${name}\` in another voter's pod, and this pod joins again`
      : 'stop the agent and run `holdfast reset --yes` here, then join again with ' +
        `\`--replace ${name}\``,
    cause: error,
  });
  noteRollback(dataDir, explained.line);
  return explained;
}

/**
 * Reports a rollback that an earlier agent has recorded. The alarm ends once this agent follows a
 * leader. A rolled-back node can recover like that after an election: the new leader does not know
 * which entries the node had acknowledged, so it notices no loss, and simply sends the missing
 * entries again.
 */
export function rollbackAlarms(
  dataDir: string,
  node: Pick<ClusterNode, 'onView'>,
): () => readonly Alarm<'log-rolled-back'>[] {
  let reason = rollbackReason(dataDir);
  if (reason === null) return () => [];
  node.onView(({ quorum }) => {
    if (!quorum || reason === null) return;
    reason = null;
    noteRollback(dataDir, null);
  });
  return () => (reason === null ? [] : [alarmFromLine('log-rolled-back', reason)]);
}
