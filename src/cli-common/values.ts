/** Parses flag and argument values. An invalid value throws a usage error. */

import { formatInterfaceSelector, parseInterfaceSelector } from '../base/interface-selector.ts';
import { addressWithin, canonicalIp } from '../base/ip.ts';
import { clientIdPattern, clientIdRule } from '../cluster/spec/dhcp.ts';
import { parseDuration } from '../cluster/spec/duration.ts';
import { vipProblem } from '../cluster/spec/vip-address.ts';
import { type Endpoint, parseEndpoint } from '../config/endpoint.ts';
import { namePattern } from '../config/names.ts';
import { UsageError } from './usage.ts';

export function portValue(flag: string, text: string): number {
  const port = /^\d{1,5}$/.test(text) ? Number(text) : Number.NaN;
  if (port >= 1 && port <= 65535) return port;
  throw new UsageError(`${flag} must be a port from 1 to 65535, got ${quoted(text)}`);
}

export function integerValue(flag: string, text: string, least: number, most: number): number {
  const value = /^-?\d{1,10}$/.test(text) ? Number(text) : Number.NaN;
  if (value >= least && value <= most) return value;
  throw new UsageError(`${flag} must be a number from ${least} to ${most}, got ${quoted(text)}`);
}

/** The canonical form of an IP address. */
export function addressValue(flag: string, text: string): string {
  const address = canonicalIp(text);
  if (address !== null) return address;
  const inner = addressWithin(text);
  const hint = inner === null ? '' : `: write ${inner}`;
  throw new UsageError(`${flag} must be an IP address, got ${quoted(text)}${hint}`);
}

/** An address that is valid as a VIP. */
export function vipValue(flag: string, text: string): string {
  const address = addressValue(flag, text);
  const problem = vipProblem(address);
  if (problem === null) return address;
  throw new UsageError(`${flag} cannot be ${address}, which ${problem}`);
}

/** Whether a VIP is given as `dhcp` or `dhcp:CLIENT-ID`. */
export function isDhcpVip(text: string): boolean {
  if (!text.startsWith('dhcp:')) return text === 'dhcp';
  matchingValue('the DHCP client ID', text.slice('dhcp:'.length), clientIdPattern, clientIdRule);
  return true;
}

/** A Commander parser for a repeatable flag whose values may contain commas, as selectors do. */
export function listed(value: string, before: readonly string[] = []): readonly string[] {
  return [...before, value];
}

/** A Commander parser for a repeatable flag with a comma-separated list. */
export function joined(value: string, before?: string): string {
  return before === undefined ? value : `${before},${value}`;
}

/**
 * A Commander parser for a flag that may be given only once. Without it, Commander would silently
 * use the last value.
 */
export function single(flag: string): (value: string, before?: string) => string {
  return (value, before) => {
    if (before === undefined) return value;
    throw new UsageError(`${flag} is given twice: give one of ${quoted(before)}, ${quoted(value)}`);
  };
}

/** A comma-separated list of unique names. */
export function namesValue(flag: string, text: string): readonly string[] {
  const names = text.split(',').map((name) => name.trim());
  if (names.every((name) => namePattern.test(name)) && new Set(names).size === names.length) {
    return names;
  }
  throw new UsageError(`${flag} must be comma-separated names, got ${quoted(text)}`);
}

export function endpointValue(flag: string, text: string, defaultPort: number): Endpoint {
  const endpoint = parseEndpoint(text, defaultPort);
  if (endpoint !== null) return endpoint;
  throw new UsageError(`${flag} must be HOST[:PORT], got ${quoted(text)}`);
}

/** A duration like `24h`, in ms. */
export function durationValue(flag: string, text: string): number {
  const ms = parseDuration(text);
  if (ms !== null && ms > 0) return ms;
  throw new UsageError(`${flag} must be a duration like 90m or 24h, got ${quoted(text)}`);
}

export function choiceValue<T extends string>(
  flag: string,
  text: string,
  choices: readonly T[],
): T {
  const found = choices.find((choice) => choice === text);
  if (found !== undefined) return found;
  throw new UsageError(`${flag} must be ${choices.join(' or ')}, got ${quoted(text)}`);
}

export function matchingValue(flag: string, text: string, rule: RegExp, words: string): string {
  if (rule.test(text)) return text;
  throw new UsageError(`${flag} must be ${words}, got ${quoted(text)}`);
}

/** An interface name or selector, in canonical form. */
export function interfaceValue(flag: string, text: string): string {
  const parsed = parseInterfaceSelector(text);
  if ('selector' in parsed) return formatInterfaceSelector(parsed.selector);
  throw new UsageError(`${flag} ${parsed.problem}, got ${quoted(text)}`);
}

/** Quotes input for a message, shortened and on one line. */
export function quoted(text: string): string {
  const shown = JSON.stringify(text);
  return shown.length <= 60 ? shown : `${shown.slice(0, 57)}…"`;
}
