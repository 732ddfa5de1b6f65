/** What kube-vip and MetalLB have in common: Services of one class, with addresses from pools. */
import { formatIp, parseIp } from '../../base/ip.ts';
import { parseRange, rangeProblem } from '../../cluster/spec/pools.ts';
import type { RoutingSpec } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { blocker, type Place, type Remark, refused } from '../source.ts';
import type { Setting } from './manifest.ts';

export interface OldServices extends Place {
  readonly pools: readonly PoolSpec[];
  readonly loadBalancerClass: string;
  /** Also serves Services without a class. */
  readonly isDefault: boolean;
}

export interface KubernetesTool {
  readonly services: OldServices | null;
  readonly routing: RoutingSpec;
  readonly remarks: readonly Remark[];
}

/** Both tools accept a CIDR with host bits, which the spec does not. */
export function rangeOf(setting: Setting, written: string = setting.text): string {
  let range = written.replaceAll(/\s/g, '');
  const [address = '', prefix] = range.split('/');
  const bytes = parseIp(address);
  if (bytes !== null && prefix !== undefined) {
    const bitsAt = (at: number): number => Math.min(8, Math.max(0, Number(prefix) - 8 * at));
    range = `${formatIp(bytes.map((byte, at) => byte & (0xff00 >> bitsAt(at))))}/${prefix}`;
  }
  const problem = rangeProblem(range);
  if (problem !== null) throw refused(setting, `${setting.key} ${problem}`);
  return range;
}

export function overlap(one: string, other: string): boolean {
  const [a, b] = [parseRange(one), parseRange(other)];
  return a !== null && a.family === b?.family && a.first <= b.last && b.first <= a.last;
}

/** The spec names a file on each host, so a password is never copied or printed. */
export function passwordFileFor(address: string, setting: Setting, remarks: Remark[]): string {
  const file = `/etc/holdfast/bgp-${address}.password`;
  remarks.push(
    blocker(
      setting,
      setting.key,
      `first write the BGP password to ${file} on every member, mode 0600`,
    ),
  );
  return file;
}
