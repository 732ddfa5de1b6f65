/**
 * Decides from the replicated state which members run a standby thread, which renews the lease
 * while the main thread is busy with a large configuration.
 */

import { STANDBY_FROM_ITEMS } from '../../base/thresholds.ts';
import { mayUseStandby, roleOf } from '../permissions.ts';
import { votes } from '../state/roles.ts';
import type { ClusterState, Member } from '../state/state.ts';

export function isLarge(state: ClusterState): boolean {
  return hasLargeSpec(state, state.services?.allocations.size);
}

/**
 * Whether the configuration has enough items, such as members, VIPs and backends, to need a standby
 * thread.
 *
 * @param otherItems how many items to count in addition to the members and those of the spec
 */
export function hasLargeSpec({ spec, members }: ClusterState, otherItems = 0): boolean {
  let items = otherItems + members.length + spec.vips.length + (spec.pools?.length ?? 0);
  for (const { backends, allowedSources = [] } of spec.frontends) {
    if (items >= STANDBY_FROM_ITEMS) break;
    const memberBackends = backends.members === null ? 0 : members.filter(votes).length;
    items += 1 + memberBackends + backends.static.length + allowedSources.length;
  }
  return items >= STANDBY_FROM_ITEMS;
}

export function standbyPeers(members: readonly Member[], selfId: string): readonly Member[] {
  return members.filter(
    (member) => member.id !== selfId && votes(member) && mayUseStandby(roleOf(member)),
  );
}
