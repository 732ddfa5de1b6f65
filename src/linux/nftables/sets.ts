/**
 * Declares every named set and map of our tables. Pure text.
 *
 * nft stores each declaration in the kernel, and reads those of all tables for most commands. An
 * older nft, such as kube-proxy's, crashes on one that it cannot decode:
 *
 * | Declaration                             | Written by     | Crashes              |
 * |-----------------------------------------|----------------|----------------------|
 * | a key or a value that is a single type  | 1.1.2 or later | 1.1.1 and earlier    |
 * | an anonymous map, also one of verdicts  | 1.1.2 or later | 1.1.1 and earlier    |
 * | `typeof` with a verdict as the value    | 1.0.6, 1.1.3   | 0.9.8                |
 *
 * Other `typeof` declarations, concatenated types and anonymous sets are safe. Every way of
 * declaring a verdict map crashes some version, so dispatch.ts uses one rule per frontend instead.
 */
import type { IpFamily } from '../../base/ip.ts';

/** An expression that is always 1, for a set with a single element. */
export const CONSTANT_KEY = 'numgen inc mod 1 offset 1';

/** For each type of field, an expression of that type, for use in `typeof` declarations. */
const expressions = {
  ipv4_addr: 'ip daddr',
  ipv6_addr: 'ip6 daddr',
  ether_addr: 'ether saddr',
  ifname: 'iifname',
  inet_proto: 'meta l4proto',
  inet_service: 'tcp dport',
  integer: CONSTANT_KEY,
  mark: 'meta mark',
} as const;

export type FieldType = keyof typeof expressions;

export const ADDRESS_TYPE = { 4: 'ipv4_addr', 6: 'ipv6_addr' } as const;

export interface SetOptions {
  /** Such as `flags timeout`. */
  readonly settings?: readonly string[];
  readonly elements?: readonly string[];
}

/** The field types of a set key that identifies an endpoint: an address, a protocol and a port. */
export function endpointKey(family: IpFamily): readonly FieldType[] {
  return [ADDRESS_TYPE[family], 'inet_proto', 'inet_service'];
}

/** Declares a set, for use in a table's body. If the set exists, its elements stay. */
export function declareSet(
  name: string,
  key: readonly FieldType[],
  { settings = [], elements = [] }: SetOptions = {},
): string {
  const type = key.length === 1 ? `typeof ${expressionOf(key)}` : `type ${key.join(' . ')}`;
  const lines = [type, ...settings];
  if (elements.length > 0) lines.push(`elements = { ${[...new Set(elements)].join(', ')} }`);
  return `  set ${name} { ${lines.join('; ')}; }\n`;
}

/**
 * Like {@link declareSet}, but as an `add set` command that stands alone.
 *
 * @param table the table's family and name
 */
export function addSet(
  table: string,
  name: string,
  key: readonly FieldType[],
  options?: SetOptions,
): string {
  return `add ${declareSet(`${table} ${name}`, key, options).trimStart()}`;
}

export function declareMap(name: string, key: readonly FieldType[], value: FieldType): string {
  return `  map ${name} { typeof ${expressionOf(key)} : ${expressions[value]}; }\n`;
}

function expressionOf(key: readonly FieldType[]): string {
  return key.map((type) => expressions[type]).join(' . ');
}
