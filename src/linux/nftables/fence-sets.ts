/**
 * Decides how the VIPs' addresses are written in the rules of the nftables fence. This module only
 * builds text.
 *
 * If there are few addresses, they are written into each rule, which is fastest per packet. If
 * there are many, they go into named sets that all interfaces share, because that is faster to
 * load. The kernel sends a notification for each element that a transaction adds, and a kernel
 * without preemption runs nothing else on that CPU meanwhile. With a copy of 1,024 VIPs in each
 * rule, loading can take so long that the lease expires.
 */

import { type IpFamily, ipBytes } from '../../base/ip.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { oneOf } from './nft.ts';
import { addSet, declareSet, type FieldType } from './sets.ts';

const INLINE_MAX = 32;

export const VIP_SETS: Readonly<Record<IpFamily, string>> = { 4: 'vips4', 6: 'vips6' };
/**
 * The set that recognizes a gratuitous ARP, whose sender and target are the same address. It has
 * the pair `VIP . VIP` for each IPv4 VIP.
 */
export const PAIR_SET = 'gratuitous';

interface NamedSet {
  readonly name: string;
  readonly key: readonly FieldType[];
  readonly elements: readonly string[];
}

/**
 * The addresses that belong in the named sets: all of them if there are too many to write into each
 * rule, and otherwise none.
 */
export function listedOf(places: readonly VipPlacement[]): readonly string[] {
  const addresses = new Set(places.map(({ address }) => address));
  return addresses.size > INLINE_MAX ? [...addresses] : [];
}

/**
 * Declares the named sets with these addresses, for use in a table's body. If a set already exists,
 * it keeps its elements, and listing an element that it already has costs little.
 */
export function declareSets(addresses: readonly string[]): string {
  return setsOf(addresses)
    .map(({ name, key, elements }) => declareSet(name, key, { elements }))
    .join('');
}

/** Commands that remove addresses from the sets, whether or not they are there. */
export function removeFromSets(table: string, addresses: readonly string[]): string {
  return setsOf(addresses)
    .flatMap(({ name, key, elements }) => [
      addSet(`netdev ${table}`, name, key),
      ...['add', 'delete'].map(
        (verb) => `${verb} element netdev ${table} ${name} { ${elements.join(', ')} }\n`,
      ),
    ])
    .join('');
}

export function pairOf(address: string): string {
  return `${address} . ${address}`;
}

/**
 * An nftables match for NDP messages whose target is one of `addresses`. The target field is 48
 * bytes into the packet.
 */
export function hasTarget(addresses: readonly string[]): string {
  const hexOf = (address: string): string => `0x${Buffer.from(ipBytes(address)).toString('hex')}`;
  return `@nh,384,128 ${oneOf(addresses.map(hexOf))}`;
}

export function isIpv6(address: string): boolean {
  return address.includes(':');
}

function setsOf(addresses: readonly string[]): readonly NamedSet[] {
  const ipv4 = addresses.filter((address) => !isIpv6(address));
  const sets: readonly NamedSet[] = [
    { name: VIP_SETS[4], key: ['ipv4_addr'], elements: ipv4 },
    { name: PAIR_SET, key: ['ipv4_addr', 'ipv4_addr'], elements: ipv4.map(pairOf) },
    { name: VIP_SETS[6], key: ['ipv6_addr'], elements: addresses.filter(isIpv6) },
  ];
  return sets.filter(({ elements }) => elements.length > 0);
}
