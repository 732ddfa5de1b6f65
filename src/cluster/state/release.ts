/**
 * What `holdfast pool release` changes. It takes away the addresses that Services only retain
 * (services/controller/retention.ts), and ends the reservations for deleted Services. Pure.
 */
import { canonicalIp } from '../../base/ip.ts';
import { poolContains } from '../spec/pools.ts';
import type { PoolSpec } from '../spec/spec.ts';
import { type FormerAddress, reservationEnd } from './former-addresses.ts';
import type { Allocation, ServiceState, SetAllocations } from './services.ts';

export interface Release {
  readonly command: SetAllocations;
  /** The Services that lose an address, as `namespace/name`. */
  readonly services: readonly string[];
  /** The addresses whose reservation ends. */
  readonly reservations: readonly string[];
}

/** @param target the name of a pool, or one address */
export function planRelease(
  { allocations, formerAddresses = [] }: ServiceState,
  pools: readonly PoolSpec[],
  target: string,
  wallNowMs: number,
): Release {
  const pool = pools.find(({ name }) => name === target);
  const single = pool === undefined ? canonicalIp(target) : null;
  const put: Allocation[] = [];
  const remove: string[] = [];
  const displaced: FormerAddress[] = [];
  for (const { retainedFor = [], ...vip } of allocations.values()) {
    const { address } = vip;
    if (vip.pool !== pool?.name && address !== single) continue;
    const isDeleted = pools.some(({ name, deleted }) => name === vip.pool && deleted);
    const leaving = vip.services.filter(({ key }) => isDeleted || retainedFor.includes(key));
    if (leaving.length === 0) continue;
    for (const { key, uid } of leaving)
      displaced.push({ key, uid, address, displacedBy: 'pool', atWallMs: wallNowMs });
    const services = vip.services.filter((it) => !leaving.includes(it));
    if (services.length === 0) remove.push(address);
    else put.push({ ...vip, services });
  }
  const ended = formerAddresses
    .filter((it) => reservationEnd(it, wallNowMs) !== undefined)
    .filter(({ address }) => (pool ? poolContains(pool, address) : address === single))
    .map(({ reservedUntilWallMs: _, ...record }) => record);
  const former = { put: [...ended, ...displaced], remove: [] };
  return {
    command: { type: 'set-allocations', put, remove, excludedIds: null, former },
    services: [...new Set(displaced.map(({ key }) => key))],
    reservations: [...new Set(ended.map(({ address }) => address))],
  };
}
