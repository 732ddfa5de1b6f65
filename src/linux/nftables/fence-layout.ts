/** What the nftables fence must guard, and how that differs from what it guarded before. Pure. */
import { sameData } from '../../base/same-data.ts';
import { sameMembers } from '../../base/sets.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Relayed } from '../fence/host-fence.ts';
import { missingInterface } from '../libc.ts';
import { linksOf } from './fence-rules.ts';

/** The inputs of the fence's rules. */
export interface Layout {
  readonly places: readonly VipPlacement[];
  /**
   * The names and indexes of the interfaces in `places`. The index matters, because an interface
   * that was recreated under the same name has lost its rules.
   */
  readonly links: string;
  readonly relayed: Relayed;
}

/**
 * @param indexOf the index of each of the host's interfaces, by name
 * @throws OperatingError if a VIP's interface does not exist
 */
export function layoutOf(
  places: readonly VipPlacement[],
  indexOf: ReadonlyMap<string, number>,
  relayed: Relayed,
): Layout {
  const names = linksOf(places);
  const missing = names.find((name) => !indexOf.has(name));
  if (missing !== undefined) throw missingInterface(missing);
  return { places, links: linksKey(names, indexOf), relayed };
}

export function linksKey(names: readonly string[], indexOf: ReadonlyMap<string, number>): string {
  return JSON.stringify(names.map((name) => [name, indexOf.get(name)]));
}

/** Whether both need the same rules. The members' MACs are in a set, and do not count. */
export function sameRules(left: Layout, right: Layout): boolean {
  if (left.links !== right.links || !sameData(left.places, right.places)) return false;
  return left.relayed === right.relayed || sameMembers(left.relayed.vips, right.relayed.vips);
}

export function relaysMore(layout: Layout, before: Layout): boolean {
  return !layout.relayed.vips.isSubsetOf(before.relayed.vips);
}

/** For each VIP, one key for each interface on which it is fenced. */
export function placeKeys(
  places: readonly VipPlacement[],
  indexOf: ReadonlyMap<string, number>,
): ReadonlyMap<string, readonly string[]> {
  const keys = new Map<string, string[]>();
  for (const place of places) {
    keys.set(place.address, [...(keys.get(place.address) ?? []), keyOf(place, indexOf)]);
  }
  return keys;
}

export function keyOf(place: VipPlacement, indexOf: ReadonlyMap<string, number>): string {
  return `${place.address} ${place.interface} ${indexOf.get(place.interface)}`;
}
