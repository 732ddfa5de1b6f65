/** Finds a spec's VIP in constant time, for loops over frontends, addresses or other VIPs. */
import type { VipSpec } from './spec.ts';

const indexes = new WeakMap<readonly VipSpec[], ReadonlyMap<string, VipSpec>>();

export function findVip(vips: readonly VipSpec[], address: string): VipSpec | undefined {
  const index = indexes.get(vips) ?? new Map(vips.map((vip) => [vip.address, vip]));
  indexes.set(vips, index);
  return index.get(address);
}
