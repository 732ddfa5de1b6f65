/**
 * Computes the order in which the relay tries members. Each connection falls into one of a fixed
 * number of slots, and each slot has its own order: the first member is chosen by weight, and the
 * rest pseudorandomly. Every host computes the same orders, and a membership change alters the
 * first member of only a few slots. Pure.
 */
import { hashOf, scoreOf } from '../../base/rendezvous.ts';

/**
 * The step by which the slots are visited. The number of slots is a power of two, so an odd step
 * visits every slot.
 */
const STRIDE = 619;

export interface OrderedMember {
  /** Identifies the member. It is the same on every host, and for as long as the member serves. */
  readonly key: string;
  /** Its relative share of the slots. */
  readonly weight: number;
  /** Comes after all others in every order. */
  readonly isLast?: boolean;
}

/**
 * For each slot, the indices of all members in the order in which they are tried.
 *
 * @param slots a power of two
 */
export function ordersOf(
  members: readonly OrderedMember[],
  slots: number,
): readonly (readonly number[])[] {
  const seeds = members.map(({ key }) => hashOf(key));
  const orders: number[][] = Array.from({ length: slots }, () => []);
  const share = (among: readonly number[], left: readonly number[]): void => {
    if (among.length === 0 || left.length === 0) return;
    const capacity = new Map(quotas(members, left, among.length));
    const groups = new Map(left.map((at) => [at, [] as number[]]));
    for (const slot of among) {
      const first = best(left, (at) => {
        if ((capacity.get(at) ?? 0) === 0) return Number.NEGATIVE_INFINITY;
        return scoreOf(seeds[at] ?? 0, slot, members[at]?.weight ?? 0);
      });
      capacity.set(first, (capacity.get(first) ?? 0) - 1);
      orders[slot]?.push(first);
      groups.get(first)?.push(slot);
    }
    // Within the slots that have the same first member, the second position is shared out by weight
    // too. So if the first member is unavailable, its slots are spread evenly over the others.
    for (const [first, theirs] of groups) {
      share(
        theirs,
        left.filter((at) => at !== first),
      );
    }
  };
  // The slots that are assigned last go to whichever member has quota left. The slots are therefore
  // visited in a scattered order, so that those last ones are not all adjacent.
  const scattered = Array.from({ length: slots }, (_, turn) => (turn * STRIDE) % slots);
  share(scattered, [...members.keys()]);
  const isLast = (at: number): boolean => members[at]?.isLast === true;
  if (!members.some(({ isLast = false }) => isLast)) return orders;
  return orders.map((order) => [
    ...order.filter((at) => !isLast(at)),
    ...order.filter((at) => isLast(at)),
  ]);
}

function best(among: readonly number[], scoreAt: (at: number) => number): number {
  let [first = 0] = among;
  let highest = Number.NEGATIVE_INFINITY;
  for (const at of among) {
    const score = scoreAt(at);
    if (score <= highest) continue;
    [first, highest] = [at, score];
  }
  return first;
}

/**
 * Each member's quota of slots, by the largest remainder method. Ties are broken by key, so the
 * result does not depend on the order of the list.
 */
function quotas(
  members: readonly OrderedMember[],
  left: readonly number[],
  slots: number,
): readonly (readonly [number, number])[] {
  const total = left.reduce((sum, at) => sum + (members[at]?.weight ?? 0), 0);
  const exact = left.map((at) => {
    const share = total === 0 ? slots / left.length : (slots * (members[at]?.weight ?? 0)) / total;
    return { at, whole: Math.floor(share), rest: share % 1, key: members[at]?.key ?? '' };
  });
  const spare = slots - exact.reduce((sum, { whole }) => sum + whole, 0);
  return exact
    .sort((a, b) => b.rest - a.rest || (a.key < b.key ? -1 : 1))
    .map(({ at, whole }, rank) => [at, whole + (rank < spare ? 1 : 0)]);
}
