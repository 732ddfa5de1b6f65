/** Subnets in CIDR notation. A bare address is a subnet of one. */
import { formatIp, parseIp } from './ip.ts';

export interface Subnet {
  /** 4 or 16 bytes, with the host bits cleared. */
  readonly network: Uint8Array;
  readonly prefixLength: number;
}

const MAPPED_PREFIX = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

/** Null if `text` is not a subnet. An IPv4-mapped IPv6 subnet becomes an IPv4 subnet. */
export function parseSubnet(text: string): Subnet | null {
  const [, address = '', length] = /^([^/]+)(?:\/(0|[1-9]\d{0,2}))?$/.exec(text) ?? [];
  const bytes = parseIp(address);
  if (bytes === null) return null;
  const prefixLength = Number(length ?? bytes.length * 8);
  if (prefixLength > bytes.length * 8) return null;
  const network = bytes.map((byte, index) => byte & maskAt(index, prefixLength));
  return MAPPED_PREFIX.every((byte, index) => network[index] === byte)
    ? { network: network.slice(12), prefixLength: prefixLength - 96 }
    : { network, prefixLength };
}

export function formatSubnet({ network, prefixLength }: Subnet): string {
  return `${formatIp(network)}/${prefixLength}`;
}

/** Null if `text` is not a subnet. */
export function canonicalSubnet(text: string): string | null {
  const subnet = parseSubnet(text);
  return subnet && formatSubnet(subnet);
}

export function subnetContains({ network, prefixLength }: Subnet, address: Uint8Array): boolean {
  return (
    network.length === address.length &&
    address.every((byte, index) => (byte & maskAt(index, prefixLength)) === network[index])
  );
}

function maskAt(byteIndex: number, prefixLength: number): number {
  return 0xff00 >> Math.min(8, Math.max(0, prefixLength - byteIndex * 8));
}

/**
 * The intersection of two subnets or addresses. That is the smaller one if the larger contains it,
 * and otherwise null.
 */
export function commonSubnet(left: string, right: string): string | null {
  const [a, b] = [parseSubnet(left), parseSubnet(right)];
  if (a === null || b === null) return null;
  if (a.prefixLength < b.prefixLength) return commonSubnet(right, left);
  return subnetContains(b, a.network) ? left : null;
}
