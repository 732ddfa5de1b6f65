/** The rules of `ip rule`, over rtnetlink. */
import { formatIp, type IpFamily, ipBytes } from '../../base/ip.ts';
import type { LinkAddress } from '../../vip/ports.ts';
import { Errno, resultUnless, unless } from '../libc.ts';
import { attribute, cString, decodeAttributes, fromCString, u32 } from './message.ts';
import { AF_INET, AF_INET6, NETLINK_ROUTE } from './rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE } from './socket.ts';

/** linux/rtnetlink.h, linux/fib_rules.h */
const [RTM_NEWRULE, RTM_DELRULE, RTM_GETRULE] = [32, 33, 34];
const [FRA_DST, FRA_SRC, FRA_IIFNAME, FRA_GOTO, FRA_PRIORITY, FRA_FWMARK] = [1, 2, 3, 4, 6, 10];
const [FRA_SUPPRESS_PREFIXLEN, FRA_TABLE, FRA_FWMASK, FRA_PROTOCOL] = [14, 15, 16, 21];
const [FR_ACT_TO_TBL, FR_ACT_GOTO, FR_ACT_NOP] = [1, 2, 3];
const FIB_RULE_INVERT = 2;
/** struct rtmsg and struct fib_rule_hdr have the same size. */
export const HEADER_BYTES = 12;
const EAFNOSUPPORT = 97;

const knownAttributes: ReadonlySet<number> = new Set([
  ...[FRA_DST, FRA_SRC, FRA_IIFNAME, FRA_GOTO, FRA_PRIORITY, FRA_FWMARK],
  ...[FRA_SUPPRESS_PREFIXLEN, FRA_TABLE, FRA_FWMASK, FRA_PROTOCOL],
]);

/**
 * A rule of `ip rule`. 0, '' and null stand for an absent attribute. A rule with neither `table`
 * nor `goto` does nothing.
 */
export interface RoutingRule {
  readonly family: IpFamily;
  readonly priority: number;
  readonly protocol: number;
  readonly mark: number;
  readonly mask: number;
  readonly iif: string;
  readonly from: LinkAddress | null;
  readonly to: LinkAddress | null;
  readonly table: number;
  /** Whether the rule ignores a default route in its table (`suppress_prefixlength 0`). */
  readonly skipsDefaultRoute: boolean;
  readonly goto: number;
}

export interface ListedRule extends RoutingRule {
  readonly isInverted: boolean;
  /**
   * Whether the rule also matches on something that is not decoded here, such as a port or a user
   * ID.
   */
  readonly hasOtherSelectors: boolean;
}

export const afOf = (family: IpFamily): number => (family === 4 ? AF_INET : AF_INET6);

export function changeRule(socket: NetlinkSocket, verb: 'add' | 'delete', rule: RoutingRule): void {
  const { family, priority, mark, mask, table, iif, from, to } = rule;
  const action = table !== 0 ? FR_ACT_TO_TBL : rule.goto !== 0 ? FR_ACT_GOTO : FR_ACT_NOP;
  const prefix = (type: number, it: LinkAddress | null): Buffer[] =>
    it === null ? [] : [attribute(type, ipBytes(it.address))];
  const payload = Buffer.concat([
    Uint8Array.of(afOf(family), to?.prefixLength ?? 0, from?.prefixLength ?? 0, 0, 0, 0, 0, action),
    u32(0),
    attribute(FRA_PRIORITY, u32(priority)),
    attribute(FRA_PROTOCOL, Uint8Array.of(rule.protocol)),
    ...prefix(FRA_SRC, from),
    ...prefix(FRA_DST, to),
    ...(mask === 0 ? [] : [attribute(FRA_FWMARK, u32(mark)), attribute(FRA_FWMASK, u32(mask))]),
    ...(iif === '' ? [] : [attribute(FRA_IIFNAME, cString(iif))]),
    ...(table === 0 ? [] : [attribute(FRA_TABLE, u32(table))]),
    ...(rule.skipsDefaultRoute ? [attribute(FRA_SUPPRESS_PREFIXLEN, u32(0))] : []),
    ...(action === FR_ACT_GOTO ? [attribute(FRA_GOTO, u32(rule.goto))] : []),
  ]);
  const [type, flags] = verb === 'add' ? [RTM_NEWRULE, NLM_F_CREATE] : [RTM_DELRULE, 0];
  const what = `${verb} the IPv${family} routing rule ${priority}`;
  unless([Errno.ENOENT], () => socket.acknowledge({ type, flags, payload, what }));
}

/** Lists the family's rules in the order in which the kernel tries them. */
export function listRules(socket: NetlinkSocket, family: IpFamily): readonly ListedRule[] {
  return dumpFamily(socket, RTM_GETRULE, family, []).map((bytes) => {
    const attributes = decodeAttributes(bytes.subarray(HEADER_BYTES));
    const number = (type: number): number => attributes.get(type)?.readUInt32LE(0) ?? 0;
    const prefix = (type: number, prefixLength: number): LinkAddress | null => {
      const address = attributes.get(type);
      return address ? { address: formatIp(address), prefixLength } : null;
    };
    const [iif, tos] = [attributes.get(FRA_IIFNAME), bytes.readUInt8(3)];
    return {
      family,
      priority: number(FRA_PRIORITY),
      protocol: attributes.get(FRA_PROTOCOL)?.[0] ?? 0,
      mark: number(FRA_FWMARK),
      mask: number(FRA_FWMASK),
      iif: iif ? fromCString(iif) : '',
      from: prefix(FRA_SRC, bytes.readUInt8(2)),
      to: prefix(FRA_DST, bytes.readUInt8(1)),
      table: number(FRA_TABLE),
      skipsDefaultRoute: attributes.get(FRA_SUPPRESS_PREFIXLEN)?.readUInt32LE(0) === 0,
      goto: number(FRA_GOTO),
      isInverted: (bytes.readUInt32LE(8) & FIB_RULE_INVERT) !== 0,
      hasOtherSelectors: tos !== 0 || [...attributes.keys()].some((it) => !knownAttributes.has(it)),
    };
  });
}

/** The source prefixes for which a rule selects a table. */
export function ruleSources(): readonly LinkAddress[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const rules = [...listRules(socket, 4), ...listRules(socket, 6)];
  return rules.flatMap(({ from, table, isInverted }) => (table !== 0 && !isInverted && from) || []);
}

/**
 * Lists the routes or rules of one address family, undecoded. The result is empty for a table that
 * has never had a route, and for a family that the kernel lacks.
 */
export function dumpFamily(
  socket: NetlinkSocket,
  type: number,
  family: IpFamily,
  filters: readonly Buffer[],
): readonly Buffer[] {
  const payload = Buffer.concat([
    Buffer.concat([Uint8Array.of(afOf(family))], HEADER_BYTES),
    ...filters,
  ]);
  const dump = () => socket.dump({ type, payload, what: 'list routes and rules' });
  const rows = resultUnless([Errno.ENOENT, Errno.EOPNOTSUPP, EAFNOSUPPORT], dump) ?? [];
  return rows.map((it) => it.payload).filter((bytes) => bytes[0] === afOf(family));
}
