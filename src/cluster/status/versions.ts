/** The findings about an upgrade that has begun, but was not finished. Pure. */
import type { Millis } from '../../base/clock.ts';
import { abridged } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import { isInvitation } from '../state/invitation.ts';
import { isSpeaker } from '../state/roles.ts';
import type { ClusterState, Member } from '../state/state.ts';

/** Voters differ during every upgrade. An upgrade that takes longer than this has stalled. */
export const UPGRADE_WITHIN_MS: Millis = 30 * 60_000;

function isOlder(version: string, than: string): boolean {
  const numbers = (text: string): number[] => text.split(/[.+-]/, 3).map(Number);
  const [left, right] = [numbers(version), numbers(than)];
  const at = left.findIndex((part, index) => part !== right[index]);
  return at >= 0 && (left[at] ?? 0) < (right[at] ?? 0);
}

/**
 * Speakers are upgraded separately from the voters, and are easily forgotten. This reports only the
 * speakers that are older than every voter, so that there is no warning while the voters are still
 * being upgraded.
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

/**
 * A package leaves the old agent running if the cluster cannot spare it, as while another voter is
 * off. The package manager then shows a version that does not run.
 */
export function outdatedAgent(running: string, installed: string | null): Detection[] {
  if (installed === null || !isOlder(running, installed)) return [];
  const message = `the agent still runs ${running}, although ${installed} is installed`;
  return [{ code: 'agent-outdated', message }];
}

/**
 * Returns a function that reports voters whose versions have differed at each of its calls for
 * {@link UPGRADE_WITHIN_MS}. Witnesses and learners count as voters here. The time is not stored,
 * so it begins again when the agent restarts.
 */
export function watchVoterVersions(): (members: readonly Member[], nowMs: Millis) => Detection[] {
  let differSinceMs: Millis | null = null;
  return (members, nowMs) => {
    const voters = members.filter((member) => !isSpeaker(member));
    const byVersion = Map.groupBy(voters, ({ version }) => version);
    differSinceMs = byVersion.size > 1 ? (differSinceMs ?? nowMs) : null;
    if (differSinceMs === null || nowMs - differSinceMs < UPGRADE_WITHIN_MS) return [];
    const groups = [...byVersion].map(
      ([version, same]) => `${version} on ${abridged(same.map(({ name }) => name))}`,
    );
    const message = `an upgrade is unfinished, because the voters run ${groups.join(', but ')}`;
    return [{ code: 'voter-versions-differ', message }];
  };
}
