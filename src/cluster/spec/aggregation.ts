/**
 * Pools that announce prefixes instead of host routes. A prefix attracts the traffic of all its
 * VIPs, so each member that announces it must serve them all.
 */
import { isAggregated, parseRange, poolContains, subnetOf } from './pools.ts';
import type { Announcement } from './routing.ts';
import type { PoolSpec } from './spec.ts';

const lengthFields = { 4: 'aggregationLength', 6: 'aggregationLengthV6' } as const;

/** The prefix that is announced for an address, or null for its host route. */
export function aggregateOf(pool: Announcement, address: string): string | null {
  const length = pool[lengthFields[address.includes(':') ? 6 : 4]];
  return length === undefined ? null : subnetOf(address, length);
}

/**
 * The pool's ranges that do not begin and end at the boundary of an announced prefix. The prefix
 * would then also attract traffic for addresses outside the range.
 */
export function unalignedRanges(pool: Announcement & Pick<PoolSpec, 'addresses'>): string[] {
  return pool.addresses.filter((text) => {
    const range = parseRange(text);
    const length = range && pool[lengthFields[range.family]];
    if (range === null || length == null) return false;
    const size = 1n << BigInt((range.family === 4 ? 32 : 128) - length);
    return range.first % size !== 0n || (range.last + 1n) % size !== 0n;
  });
}

/** @param vips the control-plane VIPs */
export function aggregationProblems(
  path: string,
  pool: Announcement & Pick<PoolSpec, 'addresses'> & { readonly shared?: unknown },
  vips: readonly string[],
): string[] {
  if (!isAggregated(pool) || pool.announce !== 'bgp') return [];
  const field = `${path}.${lengthFields[pool.aggregationLength === undefined ? 6 : 4]}`;
  const covered = vips.filter((vip) => aggregateOf(pool, vip) !== null && poolContains(pool, vip));
  return [
    ...(pool.ecmp
      ? []
      : [`${field}: needs ecmp, because otherwise its VIPs have different holders`]),
    ...(pool.shared ? [`${field}: contradicts shared, because each VIP fails over alone`] : []),
    ...covered.map((vip) => `${field}: would attract the traffic of the control-plane VIP ${vip}`),
    ...unalignedRanges(pool).map(
      (range) =>
        `${path}.${lengthFields[range.includes(':') ? 6 : 4]}: the routes for ${range} would ` +
        'cover addresses outside it; use a longer prefix, or a range of whole prefixes',
    ),
  ];
}
