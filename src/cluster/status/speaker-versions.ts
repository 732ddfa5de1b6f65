/**
 * Warns of speakers that run an older version. They are upgraded separately from the voters, and
 * are easily forgotten. Pure.
 */
import { abridged } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import { isInvitation } from '../state/invitation.ts';
import { isSpeaker } from '../state/roles.ts';
import type { ClusterState } from '../state/state.ts';

function isOlder(version: string, than: string): boolean {
  const numbers = (text: string): number[] => text.split(/[.+-]/, 3).map(Number);
  const [left, right] = [numbers(version), numbers(than)];
  const at = left.findIndex((part, index) => part !== right[index]);
  return at >= 0 && (left[at] ?? 0) < (right[at] ?? 0);
}

/**
 * Reports only the speakers that are older than every voter, so that there is no warning while the
 * voters are still being upgraded.
 */
export function olderSpeakers({ members, tokens }: ClusterState): Detection[] {
  const voters = members.filter((member) => !isSpeaker(member));
  const older = members.filter(
    (member) => isSpeaker(member) && voters.every((it) => isOlder(member.version, it.version)),
  );
  const [first] = older;
  if (first === undefined) return [];
  const names = abridged(older.map(({ name }) => name));
  const versions = `${first.version}, and the voters ${voters[0]?.version}`;
  const message = `new features stay off, because the speakers on ${names} run ${versions}`;
  const remedy = 'to upgrade them, repeat `holdfast kubernetes add-speakers` on a voter';
  return [{ code: 'speakers-older', message, ...(tokens.some(isInvitation) && { remedy }) }];
}
