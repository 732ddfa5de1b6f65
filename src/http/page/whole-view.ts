/**
 * Merges two status views. The leader knows all members and the client traffic, but only this
 * member knows its local problems. The page shows both on every member.
 */
import { judge } from '../../cluster/findings/verdict.ts';
import { countedAs, leaderServices } from '../../cluster/status/counts.ts';
import type { StatusDocument, TransitionStatus } from '../../cluster/status/document.ts';

/**
 * The leader's view, plus what only this member reports.
 *
 * @param leader null if this member is the leader, or if no leader responds
 */
export function wholeView(here: StatusDocument, leader: StatusDocument | null): StatusDocument {
  if (leader === null) return here;
  const { waitingFor = null, cluster, members, vips, frontends } = leader;
  return {
    ...here,
    waitingFor,
    cluster,
    members,
    vips,
    ...leaderServices(here, leader),
    // With the `relay` data path, each member counts its own connections. `here` already has the
    // counts of all members, so they replace those in the leader's view.
    frontends: countedAs(frontends, here),
    ...judge([...leader.findings, ...here.findings], here.self.name),
    transitions: longer(here.transitions, leader.transitions),
  };
}

/**
 * Returns the list of holder changes that reaches further back. The lists differ because each
 * member knows only the changes since its own start.
 */
function longer(
  left: readonly TransitionStatus[],
  right: readonly TransitionStatus[],
): readonly TransitionStatus[] {
  const since = (all: readonly TransitionStatus[]): number =>
    Date.parse(all.at(-1)?.at ?? '') || Number.POSITIVE_INFINITY;
  return since(left) < since(right) ? left : right;
}
