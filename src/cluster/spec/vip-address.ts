/** Validates that an address can be a VIP: a unicast host address that clients can use. */
import { formatIp, hostOf, inSubnet, ipFamily, parseIp } from '../../base/ip.ts';
import type { Member } from '../state/state.ts';

/** Ranges that are invalid in any subnet. */
const impossible: readonly (readonly [network: string, prefixLength: number, what: string])[] = [
  ['255.255.255.255', 32, 'is the broadcast address'],
  ['0.0.0.0', 8, 'is the unspecified address'],
  ['127.0.0.0', 8, 'is a loopback address'],
  ['224.0.0.0', 4, 'is a multicast address'],
  ['::', 128, 'is the unspecified address'],
  ['::1', 128, 'is a loopback address'],
  ['ff00::', 8, 'is a multicast address'],
  ['fe80::', 10, 'is link-local, so clients would have to name an interface with it'],
];

/** Why the canonical `address` cannot be a VIP on any network; null if it can. */
export function vipProblem(address: string): string | null {
  if (inSubnet(address, '::ffff:0.0.0.0', 96)) {
    const inner = formatIp((parseIp(address) ?? new Uint8Array(16)).slice(12));
    return `is an IPv4-mapped IPv6 address: write ${inner}`;
  }
  const row = impossible.find(([network, prefixLength]) =>
    inSubnet(address, network, prefixLength),
  );
  return row === undefined ? null : `${row[2]}: choose a free address in the hosts’ subnet`;
}

/** An interface's addresses. */
export interface Subnets {
  readonly addresses: readonly { readonly address: string; readonly prefixLength: number }[];
}

/** Why `address` cannot be a VIP in this host's subnets; null if it can. */
export function subnetProblem(address: string, links: readonly Subnets[]): string | null {
  const what = reservedInSubnet(
    address,
    links.flatMap(({ addresses }) => addresses),
  );
  return what && `${what}: choose a free host address`;
}

/** A message if `address` is the network or broadcast address of one of the subnets; else null. */
export function reservedInSubnet(address: string, subnets: Subnets['addresses']): string | null {
  if (ipFamily(address) !== 4) return null;
  for (const { address: network, prefixLength } of subnets) {
    // A /31 or /32 has no network or broadcast address.
    if (prefixLength > 30 || !inSubnet(address, network, prefixLength)) continue;
    const subnet = `${networkOf(address, prefixLength)}/${prefixLength}`;
    const hosts = hostBits(address, prefixLength);
    if (hosts === 0) return `is the network address of ${subnet}`;
    if (hosts === 2 ** (32 - prefixLength) - 1) {
      return `is the broadcast address of ${subnet}`;
    }
  }
  return null;
}

/** Why `address` cannot be a VIP if it is a member's own address; null if no member has it. */
export function memberAddressProblem(
  address: string,
  members: readonly Pick<Member, 'name' | 'address'>[],
): string | null {
  const member = members.find((each) => hostOf(each.address) === address);
  if (member === undefined) return null;
  return `is ${member.name}’s own address: choose a free one`;
}

function hostBits(address: string, prefixLength: number): number {
  return numberOf(address) % 2 ** (32 - prefixLength);
}

function networkOf(address: string, prefixLength: number): string {
  const network = numberOf(address) - hostBits(address, prefixLength);
  return formatIp(Uint8Array.of(network / 2 ** 24, network / 2 ** 16, network / 2 ** 8, network));
}

function numberOf(address: string): number {
  return [...(parseIp(address) ?? [])].reduce((number, byte) => number * 256 + byte, 0);
}
