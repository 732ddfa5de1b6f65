/**
 * How the rules of the nftables fence name their addresses. Pure text.
 *
 * A few are written into each rule, which is fastest per packet. Many are in named sets that all
 * interfaces share, like the eBPF fence's map. The kernel sends a notification for each element
 * that a transaction adds, and without preemption it keeps its CPU meanwhile. With a copy of 1,024
 * VIPs in each rule, that can outlast the lease.
 */

import { defined } from '../../base/assert.ts';
import { type IpFamily, parseIp } from '../../base/ip.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { oneOf } from './nft.ts';
import { addSet, declareSet, type FieldType } from './sets.ts';

const INLINE_MAX = 32;

export const VIP_SETS: Readonly<Record<IpFamily, string>> = { 4: 'vips4', 6: 'vips6' };
/** Each IPv4 VIP twice: the sender and target of a gratuitous ARP. */
export const PAIR_SET = 'gratuitous';

interface NamedSet {
  readonly name: string;
  readonly key: readonly FieldType[];
  readonly elements: readonly string[];
}

/** The addresses that belong in the named sets: all or none. */
export function listedOf(places: readonly VipPlacement[]): readonly string[] {
  const addresses = new Set(places.map(({ address }) => address));
  return addresses.size > INLINE_MAX ? [...addresses] : [];
}

/** For a table's body. Elements that are there already stay, and cost little. */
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

/** Matches the target of a neighbor message, 48 bytes into the packet. */
export function hasTarget(addresses: readonly string[]): string {
  const hexOf = (address: string): string =>
    `0x${Buffer.from(defined(parseIp(address), `address ${address}`)).toString('hex')}`;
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
