/** What kube-vip and MetalLB have in common: Services of one class, with addresses from pools. */
import { isDeepStrictEqual } from 'node:util';
import { formatIp, parseIp } from '../../base/ip.ts';
import {
  type AddressRange,
  formatRange,
  MAX_POOL_RANGES,
  parseRange,
  rangeProblem,
} from '../../cluster/spec/pools.ts';
import {
  type BgpPeerSpec,
  isSameSession,
  MAX_PEERS,
  type RoutingSpec,
} from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { blocker, type Place, type Remark, refused } from '../source.ts';
import type { Field, Setting } from './manifest.ts';

export const anyMember = 'any member can hold the addresses, not only the nodes selected here';

export interface OldServices extends Place {
  readonly pools: readonly PoolSpec[];
  /** If each pool comes from a resource: those resources, in the order of `pools`. */
  readonly poolObjects?: readonly Field[];
  readonly loadBalancerClass: string;
  /** Whether the old tool also serves Services without a class. */
  readonly isDefault: boolean;
  /** If set, the old tool serves only the Services of this namespace. */
  readonly namespace?: string;
}

/** Where a peer's password is configured. */
export interface PeerPassword extends Place {
  /** The peer's name. */
  readonly peer: string;
  readonly secret?: { readonly namespace: string; readonly name: string };
}

export interface KubernetesTool {
  readonly passwords?: readonly PeerPassword[];
  readonly services: OldServices | null;
  readonly routing: RoutingSpec;
  readonly remarks: readonly Remark[];
}

/**
 * Converts an address range for the spec. kube-vip and MetalLB accept a CIDR with host bits, such
 * as 10.0.0.5/24. The spec does not, so those bits are cleared.
 */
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

/** Joins adjacent ranges if there are more ranges than a pool may have. */
export function withinLimit(setting: Setting, ranges: readonly string[]): readonly string[] {
  if (ranges.length <= MAX_POOL_RANGES) return ranges;
  const sorted = ranges
    .flatMap((text) => parseRange(text) ?? [])
    .sort((a, b) => a.family - b.family || Number(a.first - b.first));
  const joined: AddressRange[] = [];
  for (const range of sorted) {
    const before = joined.at(-1);
    if (before?.family !== range.family || range.first > before.last + 1n) joined.push(range);
    else if (range.last > before.last) joined[joined.length - 1] = { ...before, last: range.last };
  }
  if (joined.length <= MAX_POOL_RANGES) return joined.map(formatRange);
  throw refused(
    setting,
    `${setting.key} has ${joined.length} separate ranges, ` +
      `but a pool has at most ${MAX_POOL_RANGES}`,
    'nothing was changed; split the pool in a copy of the file',
  );
}

/**
 * Adds a BGP peer unless it repeats an earlier one, and returns the entry in the list. Two peers
 * with different settings are refused if a host would connect to both at one address, because a
 * host has only one session with each address.
 */
export function addPeer(peers: BgpPeerSpec[], peer: BgpPeerSpec, place: Place): BgpPeerSpec {
  const same = peers.filter(({ address }) => address === peer.address);
  const twin = same.find((each) => isDeepStrictEqual({ ...each, name: '' }, { ...peer, name: '' }));
  if (twin !== undefined) return twin;
  if (same.some((each) => isSameSession(each, peer)))
    throw refused(place, `the peer ${peer.address} is defined twice, with different settings`);
  if (peers.push(peer) > MAX_PEERS) throw refused(place, `a spec has at most ${MAX_PEERS} peers`);
  return peer;
}

export function overlap(one: string, other: string): boolean {
  const [a, b] = [parseRange(one), parseRange(other)];
  return a !== null && a.family === b?.family && a.first <= b.last && b.first <= a.last;
}

/**
 * Returns the path of the file that must hold a BGP peer's password, and adds a finding that tells
 * the user to write that file. The spec contains only the path, so the migration never copies or
 * prints the password.
 */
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
