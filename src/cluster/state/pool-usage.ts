/** How much of a pool is in use, for `status` and for the status of its AddressPool. Pure. */
import { poolContains } from '../spec/pools.ts';
import type { PoolSpec } from '../spec/spec.ts';
import type { Allocation } from './services.ts';

/** Names each address that a Service only retains, as in "10.0.0.170 of shop/web". */
export function retainedUses(vips: readonly Allocation[]): string[] {
  return vips.flatMap(({ address, retainedFor = [] }) =>
    retainedFor.map((key) => `${address} of ${key}`),
  );
}

/** How many of a pool's VIPs lie within its ranges. A retained one may lie outside. */
export function countInPool(pool: PoolSpec, vips: readonly Allocation[]): number {
  if (pool.dhcp || pool.deleted) return vips.length;
  return vips.filter((it) => !it.retainedFor || poolContains(pool, it.address)).length;
}
