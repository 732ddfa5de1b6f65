/**
 * Converts IP addresses between text and bytes. Invalid text gives null, and never an exception.
 * Each address has one canonical text (RFC 5952 for IPv6), so canonical texts can be compared as
 * strings. An address here has no zone (`%eth0`) and no prefix length (`/24`).
 */
import { defined } from './assert.ts';

export type IpFamily = 4 | 6;

export interface AddressPort {
  readonly address: string;
  readonly port: number;
}

/** 4 or 16 bytes in network order; null if `text` is not an address. */
export function parseIp(text: string): Uint8Array | null {
  return text.includes(':') ? parseIpv6(text) : parseIpv4(text);
}

/** 16 bytes in network order, IPv4 as ::ffff:a.b.c.d (RFC 4291, 2.5.5.2); null for no address. */
export function mappedIp(text: string): Uint8Array | null {
  const bytes = parseIp(text);
  if (bytes === null || bytes.length === 16) return bytes;
  const mapped = new Uint8Array(16).fill(0xff, 10, 12);
  mapped.set(bytes, 12);
  return mapped;
}

/** The canonical text of 4 or 16 bytes in network order. */
export function formatIp(bytes: Uint8Array): string {
  if (bytes.length !== 4) return formatIpv6(bytes);
  return `${bytes[0]}.${bytes[1]}.${bytes[2]}.${bytes[3]}`;
}

/** The canonical form of an address; null if `text` is not one. */
export function canonicalIp(text: string): string | null {
  const bytes = parseIp(text);
  return bytes === null ? null : formatIp(bytes);
}

/**
 * Extracts the address from text such as `10.0.0.1/24`, `[fd00::1]:6443` or a URL, to suggest it in
 * an error message. Null if there is none.
 */
export function addressWithin(text: string): string | null {
  const [bare = ''] = text
    .trim()
    .replace(/^\w+:\/\//, '')
    .split(/[/%]/);
  const [, inner = bare.replace(/^\[|\].*$/g, '')] = /^([\d.]+):\d+$/.exec(bare) ?? [];
  return canonicalIp(inner);
}

/** The family of an address in text; null if `text` is not an address. */
export function ipFamily(text: string): IpFamily | null {
  if (text.includes(':')) return parseIpv6(text) === null ? null : 6;
  return ipv4Value(text) === null ? null : 4;
}

export function isLinkLocal6(address: string): boolean {
  return inSubnet(address, 'fe80::', 10);
}

/** Splits `fe80::1%eth0` into the address and its interface (RFC 4007, section 11). */
export function splitZone(text: string): { readonly ip: string; readonly zone: string | null } {
  const at = text.indexOf('%');
  return at < 0 ? { ip: text, zone: null } : { ip: text.slice(0, at), zone: text.slice(at + 1) };
}

/** Whether a listener on `host`, an address or a name, is reachable only from this host. */
export function isLoopback(host: string): boolean {
  return (
    host === 'localhost' || host === '::1' || (ipFamily(host) === 4 && host.startsWith('127.'))
  );
}

/**
 * Whether `address` lies in the subnet of `network` with the first `prefixLength` bits in common.
 */
export function inSubnet(address: string, network: string, prefixLength: number): boolean {
  if (address.includes(':') !== network.includes(':')) return false;
  if (!address.includes(':')) {
    const [own, other] = [ipv4Value(address), ipv4Value(network)];
    if (own === null || other === null) return false;
    return Math.clz32(own ^ other) >= Math.min(prefixLength, 32);
  }
  const left = parseIp(address);
  const right = parseIp(network);
  if (left === null || right === null) return false;
  for (let bit = 0; bit < prefixLength; bit += 8) {
    const mask = 0xff & (0xff << Math.max(0, bit + 8 - prefixLength));
    const difference = (left[bit / 8] ?? 0) ^ (right[bit / 8] ?? 0);
    if ((difference & mask) !== 0) return false;
  }
  return true;
}

/** Like {@link inSubnet} for any of several subnets, for testing many addresses. */
export function subnetTest(
  subnets: readonly { readonly address: string; readonly prefixLength: number }[],
): (address: string) => boolean {
  const ipv6 = subnets.filter(({ address }) => address.includes(':'));
  const ipv4 = subnets.flatMap(({ address, prefixLength }) => {
    const value = ipv4Value(address);
    return value === null ? [] : [{ value, bits: Math.min(prefixLength, 32) }];
  });
  return (address) => {
    if (address.includes(':'))
      return ipv6.some((it) => inSubnet(address, it.address, it.prefixLength));
    const own = ipv4.length === 0 ? null : ipv4Value(address);
    return own !== null && ipv4.some(({ value, bits }) => Math.clz32(own ^ value) >= bits);
  };
}

const [DOT, ZERO] = ['.'.charCodeAt(0), '0'.charCodeAt(0)];

function parseIpv4(text: string): Uint8Array | null {
  const value = ipv4Value(text);
  if (value === null) return null;
  const bytes = new Uint8Array(4);
  for (let at = 0; at < 4; at++) bytes[at] = value >> (24 - 8 * at);
  return bytes;
}

/**
 * An IPv4 address as a signed 32-bit number; null if `text` is not one. It allocates nothing,
 * because a large spec has thousands of addresses that are parsed in one turn of the event loop.
 */
function ipv4Value(text: string): number | null {
  let bits = 0;
  let index = 0;
  let value = 0;
  let digits = 0;
  for (let at = 0; at <= text.length; at++) {
    const code = at < text.length ? text.charCodeAt(at) : DOT;
    if (code === DOT) {
      if (digits === 0 || index === 4) return null;
      bits = (bits << 8) | value;
      index++;
      value = 0;
      digits = 0;
      continue;
    }
    // A leading zero is refused. Some programs read such a number as octal and others as decimal,
    // so the text could mean two different addresses.
    if (code < ZERO || code > ZERO + 9 || (digits > 0 && value === 0)) return null;
    value = 10 * value + code - ZERO;
    digits++;
    if (value > 255) return null;
  }
  return index === 4 ? bits : null;
}

function parseIpv6(text: string): Uint8Array | null {
  const halves = text.split('::');
  if (halves.length > 2) return null;
  const head = words(halves[0] ?? '', halves.length === 1);
  const tail = halves.length === 2 ? words(halves[1] ?? '', true) : [];
  if (head === null || tail === null) return null;
  const missing = 8 - head.length - tail.length;
  if (halves.length === 2 ? missing < 1 : missing !== 0) return null;
  const bytes = new Uint8Array(16);
  const all = [...head, ...new Array<number>(missing).fill(0), ...tail];
  for (const [index, word] of all.entries()) {
    bytes[index * 2] = word >> 8;
    bytes[index * 2 + 1] = word & 0xff;
  }
  return bytes;
}

/**
 * Parses the text on one side of an IPv6 address's `::` into 16-bit words. With `mayEndInIpv4`, the
 * text may end in a dotted IPv4 address.
 */
function words(text: string, mayEndInIpv4: boolean): number[] | null {
  if (text === '') return [];
  const parts = text.split(':');
  const result: number[] = [];
  for (const [index, part] of parts.entries()) {
    if (mayEndInIpv4 && index === parts.length - 1 && part.includes('.')) {
      const tail = parseIpv4(part);
      if (tail === null) return null;
      const [a = 0, b = 0, c = 0, d = 0] = tail;
      result.push((a << 8) | b, (c << 8) | d);
    } else if (/^[0-9a-fA-F]{1,4}$/.test(part)) result.push(Number.parseInt(part, 16));
    else return null;
  }
  return result;
}

function formatIpv6(bytes: Uint8Array): string {
  const parts: string[] = [];
  for (let i = 0; i < 16; i += 2) {
    parts.push((((bytes[i] ?? 0) << 8) | (bytes[i + 1] ?? 0)).toString(16));
  }
  // IPv4-mapped addresses are written with dots (RFC 5952 section 5).
  if (parts.slice(0, 5).every((part) => part === '0') && parts[5] === 'ffff') {
    return `::ffff:${bytes.slice(12).join('.')}`;
  }
  const { start, length } = longestZeroRun(parts);
  if (length < 2) return parts.join(':');
  return `${parts.slice(0, start).join(':')}::${parts.slice(start + length).join(':')}`;
}

/** The first of the longest runs of zero words (RFC 5952 section 4.2.3). */
function longestZeroRun(parts: readonly string[]): { start: number; length: number } {
  let best = { start: 0, length: 0 };
  for (let start = 0; start < parts.length; start++) {
    let length = 0;
    while (parts[start + length] === '0') length++;
    if (length > best.length) best = { start, length };
  }
  return best;
}

/** Like {@link parseIp}, for an address that is known to be valid. */
export function ipBytes(address: string): Uint8Array {
  return defined(parseIp(address), `address ${address}`);
}

/** Like {@link mappedIp}, for an address that is known to be valid. eBPF maps use this form. */
export function mappedBytes(address: string): Uint8Array {
  return defined(mappedIp(address), `address ${address}`);
}

/** Strips the IPv4-mapped prefix: a dual-stack socket shows IPv4 as `::ffff:10.0.0.1`. */
export function plainAddress(address: string): string {
  return address.replace(/^::ffff:(?=.*\.)/, '');
}

/** The host of `host:port` or `[host]:port`, without brackets. */
export function hostOf(address: string): string {
  const host = address.slice(0, address.lastIndexOf(':'));
  return host.startsWith('[') ? host.slice(1, -1) : host;
}

/** The port of `host:port` or `[host]:port`. */
export function portOf(address: string): number {
  return Number(address.slice(address.lastIndexOf(':') + 1));
}

/** `10.0.0.1:6443` or `[fd00::1]:6443`. */
export function hostPort(host: string, port: number): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
