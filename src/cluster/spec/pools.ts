/** The address ranges of pools: parsing, membership and enumeration. */
import { formatIp, type IpFamily, parseIp } from '../../base/ip.ts';
import type { Announcement } from './routing.ts';
import type { PoolSpec } from './spec.ts';
import { vipProblem } from './vip-address.ts';

export const MAX_POOLS = 64;
export const MAX_POOL_RANGES = 64;
export const MAX_POOL_INTERFACES = 8;
export const MAX_POOL_NAMESPACES = 256;

export interface AddressRange {
  readonly family: IpFamily;
  readonly first: bigint;
  readonly last: bigint;
}

type Pool = Pick<PoolSpec, 'addresses'>;

/** Parses `ADDRESS`, `FIRST-LAST` or a CIDR without host bits; null for anything else. */
export function parseRange(text: string): AddressRange | null {
  const [, start = '', end, prefix] =
    /^([^-/]+)(?:-([^-/]+)|\/(\d{1,3}))?$/.exec(text.trim()) ?? [];
  const [from, to] = [single(start), single(end ?? start)];
  if (from === null || to?.family !== from.family || to.last < from.first) return null;
  if (prefix === undefined) return { ...from, last: to.last };
  const hostBits = (from.family === 4 ? 32 : 128) - Number(prefix);
  if (hostBits < 0) return null;
  const mask = (1n << BigInt(hostBits)) - 1n;
  return (from.first & mask) === 0n ? { ...from, last: from.first | mask } : null;
}

/** Why `text` cannot be part of a pool, or null. */
export function rangeProblem(text: string): string | null {
  const range = parseRange(text);
  if (range === null) return syntaxProblem(text);
  for (const value of [range.first, range.last]) {
    const address = addressOf(range.family, value);
    const problem = vipProblem(address);
    if (problem !== null) return `includes ${address}, which ${problem}`;
  }
  return null;
}

function syntaxProblem(text: string): string {
  const dash = /(?!-)[\p{Dash_Punctuation}\u2212]/u.exec(text)?.[0];
  if (dash !== undefined) return `contains the dash "${dash}"; write a range with a hyphen (-)`;
  const reversed = parseRange(text.split('-').reverse().join('-'));
  if (reversed !== null) return `has its higher address first; write ${formatRange(reversed)}`;
  return 'must be an address, a range like 10.0.0.200-10.0.0.220, or a CIDR without host bits';
}

export function formatRange({ family, first, last }: AddressRange): string {
  return [...new Set([first, last])].map((value) => addressOf(family, value)).join('-');
}

/**
 * Splits a list of ranges, as a user has entered it, at commas and spaces. Spaces around the dash
 * of a range do not split it.
 */
export function splitRanges(text: string): string[] {
  const separator = /,|(?<![\s\p{Dash_Punctuation}\u2212])\s+(?![\s\p{Dash_Punctuation}\u2212])/u;
  return text
    .split(separator)
    .map((each) => each.trim())
    .filter((each) => each !== '');
}

/** The lowest address of each range. */
export function firstAddresses(pool: Pool): string[] {
  return rangesOf(pool).map(({ family, first }) => addressOf(family, first));
}

export function poolContains(pool: Pool, address: string): boolean {
  const wanted = single(address);
  return wanted !== null && rangesOf(pool).some((range) => covers(range, wanted));
}

export function poolOverlapsSubnet(pool: Pool, subnet: string): boolean {
  const other = parseRange(subnet);
  return rangesOf(pool).some(
    ({ family, first, last }) =>
      family === other?.family && first <= other.last && other.first <= last,
  );
}

/**
 * A pool may leave it to each range's subnet to decide the interface. For such a pool, returns the
 * ranges that are in none of `subnets`, and so would have no interface.
 */
export function rangesOutside(
  pool: Pick<PoolSpec, 'addresses' | 'interface' | 'interfaces' | 'announce'>,
  subnets: readonly string[],
): readonly string[] {
  if ((pool.interface ?? pool.interfaces ?? pool.announce) !== undefined) return [];
  return pool.addresses.filter(
    (range) => !subnets.some((subnet) => poolOverlapsSubnet({ addresses: [range] }, subnet)),
  );
}

/**
 * The CIDR of the subnet of an interface's address; null for a /32 or /128, which has no subnet.
 */
export function subnetOf(address: string, prefixLength: number): string | null {
  const host = single(address);
  const hostBits = BigInt((host?.family === 4 ? 32 : 128) - prefixLength);
  if (host === null || hostBits <= 0n) return null;
  return `${addressOf(host.family, (host.first >> hostBits) << hostBits)}/${prefixLength}`;
}

/** The subnets of a host's addresses, which are given with their prefix lengths. */
export function subnetsAround(cidrs: readonly string[]): string[] {
  return cidrs.flatMap((cidr) => {
    const [address = '', prefixLength] = cidr.split('/');
    return subnetOf(address, Number(prefixLength)) ?? [];
  });
}

/**
 * The addresses that no host can have in a subnet: its first, and for IPv4 also its last. A /31 or
 * /127 reserves no address.
 */
export function subnetBounds(subnet: string): readonly string[] {
  const range = parseRange(subnet);
  if (range === null || range.last - range.first < 2n) return [];
  const values = range.family === 4 ? [range.first, range.last] : [range.first];
  return values.map((value) => addressOf(range.family, value));
}

/** Whether every address of `inner` is in one of the ranges of `outer`. */
export function poolCovers(outer: Pool, inner: Pool): boolean {
  return rangesOf(inner).every((part) => rangesOf(outer).some((range) => covers(range, part)));
}

/**
 * The addresses for automatic allocation, in order. Skips those that are usually special in their
 * subnet: IPv4 ending in .0 or .255, and the subnet-router anycast address of an IPv6 /64.
 */
export function* poolAddresses(pool: Pool, family: IpFamily): Generator<string> {
  for (const range of rangesOf(pool)) {
    if (range.family !== family) continue;
    for (let value = range.first; value <= range.last; value++) {
      const host = BigInt.asUintN(family === 4 ? 8 : 64, value);
      if (host !== 0n && !(family === 4 && host === 255n)) yield addressOf(family, value);
    }
  }
}

/** How many addresses {@link poolAddresses} yields in both families, capped at a safe integer. */
export function poolSize(pool: Pool): number {
  let size = 0n;
  for (const { family, first, last } of rangesOf(pool)) {
    const block = family === 4 ? 256n : 1n << 64n;
    const endingIn = (host: bigint): bigint =>
      (last + block - host) / block - (first - 1n + block - host) / block;
    size += last - first + 1n - endingIn(0n) - (family === 4 ? endingIn(255n) : 0n);
  }
  return Math.min(Number(size), Number.MAX_SAFE_INTEGER);
}

/** Whether {@link poolAddresses} skips every address of the pool. */
export function hasOnlySkippedAddresses(pool: Pool): boolean {
  return pool.addresses.length > 0 && poolSize(pool) === 0;
}

/**
 * The text that follows a pool's name in a message, if {@link hasOnlySkippedAddresses} is true for
 * the pool.
 */
export const ONLY_SKIPPED =
  'has only addresses that end in .0, .255 or ::, which a Service gets only if it requests one';

/** One error for each range that overlaps another range. An address may belong to only one pool. */
export function poolOverlaps(pools: readonly Pool[]): string[] {
  const ranges = pools.flatMap((pool, at) =>
    rangesOf(pool).map((range, index) => ({
      ...range,
      path: `spec.pools[${at}].addresses[${index}]`,
    })),
  );
  ranges.sort((a, b) => a.family - b.family || Number(a.first - b.first));
  return ranges.flatMap(({ family, first, path }, at) => {
    const before = ranges[at - 1];
    return before?.family === family && before.last >= first
      ? [`${path}: overlaps ${before.path}`]
      : [];
  });
}

const parsed = new WeakMap<Pool['addresses'], readonly AddressRange[]>();

function rangesOf({ addresses }: Pool): readonly AddressRange[] {
  const ranges = parsed.get(addresses) ?? addresses.flatMap((text) => parseRange(text) ?? []);
  parsed.set(addresses, ranges);
  return ranges;
}

function covers(outer: AddressRange, inner: AddressRange): boolean {
  return outer.family === inner.family && outer.first <= inner.first && inner.last <= outer.last;
}

function single(text: string): AddressRange | null {
  const bytes = parseIp(text.trim());
  if (bytes === null) return null;
  const value = bytes.reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  return { family: bytes.length === 4 ? 4 : 6, first: value, last: value };
}

function addressOf(family: IpFamily, value: bigint): string {
  const byteAt = (_: unknown, at: number): number => Number((value >> BigInt(8 * at)) & 255n);
  return formatIp(Uint8Array.from({ length: family === 4 ? 4 : 16 }, byteAt).reverse());
}

export function isAggregated({ aggregationLength, aggregationLengthV6 }: Announcement): boolean {
  return (aggregationLength ?? aggregationLengthV6) !== undefined;
}

/**
 * The pool fields that the previous release lacks, each with the state format that it needs.
 */
const laterFields: readonly (readonly [format: number, uses: (pool: PoolSpec) => boolean])[] = [];

/** The state format that a pool's fields need; 0 if every member understands them. */
export function poolFormat(pool: PoolSpec): number {
  return Math.max(0, ...laterFields.map(([format, uses]) => (uses(pool) ? format : 0)));
}
