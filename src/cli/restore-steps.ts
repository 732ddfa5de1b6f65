/**
 * The next steps that `holdfast snapshot restore` prints. The old cluster's speakers go on serving
 * the Services until they are reset. The steps therefore start the new cluster's controller first,
 * and rejoin the speakers last.
 */
import { abridged } from '../base/words.ts';
import { dataDirSuffix } from '../cli-common/context.ts';
import { span } from '../cli-common/table.ts';
import type { Paths } from '../config/paths.ts';
import type { Restored } from '../prepare/restore.ts';

export function restoreSteps(result: Restored, paths: Paths): string {
  const { clusterName, nodeName, waitMs, damagedLog, voters, speakers, revokedTokens } = result;
  const suffix = dataDirSuffix(paths);
  const start =
    paths.given === null ? 'systemctl enable --now holdfast' : `holdfast agent${suffix}`;
  const wait = ` It takes the VIP after ${span(waitMs)}, when any earlier lease has expired.`;
  const steps = [[`Start the agent.${waitMs > 0 ? wait : ''}`, `  ${start}`]];
  if (result.hasKubernetes) {
    steps.push(['Give the Service controller a new token.', `  holdfast kubernetes set${suffix}`]);
  }
  if (voters.length > 0) {
    steps.push([
      `On ${abridged(voters)}: run \`holdfast reset --yes\`, then the command that this prints.`,
      `  holdfast token create --print-join-command${suffix}`,
    ]);
  }
  if (speakers.length > 0) {
    steps.push([
      `Rejoin the speakers last, because they still serve the Services: ${abridged(speakers)}.`,
      'Pods rejoin by themselves. On each other speaker in turn, stop the agent, run',
      '`holdfast reset --yes`, then the command that this prints, and start the agent.',
      `  holdfast token create --role speaker --print-join-command${suffix}`,
    ]);
  }
  return [
    `Restored ${clusterName} with ${nodeName} as its only member.`,
    ...(damagedLog === null ? [] : [`The damaged Raft log is now in ${damagedLog}.`]),
    ...(revokedTokens.length === 0
      ? []
      : [`Revoked the tokens that admit voters or witnesses: ${revokedTokens.join(', ')}.`]),
    '',
    ...steps.map((lines, at) => `${at + 1}. ${lines.join('\n   ')}`),
    '',
  ].join('\n');
}
