/**
 * One view out of two: the leader hears all members and carries the clients, and this member alone
 * knows what is wrong with itself. Whoever opens the page wants both, on whatever member.
 */
import { countedAs, leaderServices } from '../../cluster/status/counts.ts';
import type { StatusDocument, TransitionStatus } from '../../cluster/status/document.ts';

const byGravity: readonly StatusDocument['verdict'][] = ['healthy', 'degraded', 'unknown', 'down'];

/**
 * The leader's view as far as it goes, with what only this member says.
 *
 * @param leader null where this one leads, and where no leader answers
 */
export function wholeView(here: StatusDocument, leader: StatusDocument | null): StatusDocument {
  if (leader === null) return here;
  const { verdict, waitingFor = null, cluster, members, vips, frontends } = leader;
  return {
    ...here,
    waitingFor,
    cluster,
    members,
    vips,
    ...leaderServices(here, leader),
    // Where members relay, this one has asked all of them.
    frontends: countedAs(frontends, here),
    verdict: graver(verdict, here.verdict),
    warnings: warningsOf(here, leader),
    transitions: longer(here.transitions, leader.transitions),
  };
}

function graver(
  left: StatusDocument['verdict'],
  right: StatusDocument['verdict'],
): StatusDocument['verdict'] {
  return byGravity.indexOf(left) > byGravity.indexOf(right) ? left : right;
}

/** What both say is so everywhere; what one says is told with its name, for it may mean itself. */
function warningsOf(here: StatusDocument, leader: StatusDocument): readonly string[] {
  const only = (one: StatusDocument, other: StatusDocument): readonly string[] =>
    one.warnings
      .filter((line) => !other.warnings.includes(line))
      .map((line) => `on ${one.self.name}: ${line}`);
  const both = leader.warnings.filter((line) => here.warnings.includes(line));
  return [...both, ...only(leader, here), ...only(here, leader)];
}

/** Each remembers what it saw since it started. */
function longer(
  left: readonly TransitionStatus[],
  right: readonly TransitionStatus[],
): readonly TransitionStatus[] {
  const since = (all: readonly TransitionStatus[]): number =>
    Date.parse(all.at(-1)?.at ?? '') || Number.POSITIVE_INFINITY;
  return since(left) < since(right) ? left : right;
}
