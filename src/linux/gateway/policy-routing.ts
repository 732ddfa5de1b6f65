/**
 * The routing rules and tables of the pools' gateways, over rtnetlink. They have the protocol
 * `kernel`, the only one that systemd-networkd does not remove when it reconfigures a link.
 */
import { defined } from '../../base/assert.ts';
import { formatIp, type IpFamily, parseIp } from '../../base/ip.ts';
import type { GatewayRoute } from '../../vip/gateway.ts';
import type { LinkAddress } from '../../vip/ports.ts';
import {
  RT_SCOPE_LINK,
  RT_SCOPE_UNIVERSE,
  RTA_DST,
  RTA_OIF,
  RTA_TABLE,
  RTM_GETROUTE,
  RTN_UNICAST,
} from '../constants.ts';
import { Errno, unless } from '../libc.ts';
import { attribute, cString, decodeAttributes, fromCString, u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, decodeHops, routeTo } from '../netlink/rtnetlink.ts';
import { type NetlinkSocket, NLM_F_CREATE, NLM_F_REPLACE } from '../netlink/socket.ts';
import { GATEWAY_BIT, kindBits, markOf, SLOT_MASK } from './marks.ts';

/** Ours have this priority and the next three: after the `local` table, and before Tailscale. */
const FIRST_PRIORITY = 4_800;
const LAST_PRIORITY = FIRST_PRIORITY + 3;
/** Plus the slot. */
const FIRST_TABLE = 18_500;

/** linux/rtnetlink.h, linux/fib_rules.h */
const [RTM_NEWROUTE, RTM_DELROUTE] = [24, 25];
const [RTM_NEWRULE, RTM_DELRULE, RTM_GETRULE] = [32, 33, 34];
const [RTA_GATEWAY, RTNH_F_ONLINK, RTPROT_KERNEL, RT_TABLE_MAIN] = [5, 4, 2, 254];
const [FRA_IIFNAME, FRA_GOTO, FRA_PRIORITY, FRA_FWMARK] = [3, 4, 6, 10];
const [FRA_SUPPRESS_PREFIXLEN, FRA_TABLE, FRA_FWMASK, FRA_PROTOCOL] = [14, 15, 16, 21];
const [FR_ACT_TO_TBL, FR_ACT_GOTO, FR_ACT_NOP] = [1, 2, 3];
/** struct rtmsg and struct fib_rule_hdr have the same size. */
const HEADER_BYTES = 12;
const [ENETDOWN, EAFNOSUPPORT] = [100, 97];

const families = [4, 6] as const;
const afOf = (family: IpFamily): number => (family === 4 ? AF_INET : AF_INET6);
const bytesOf = (address: string): Uint8Array => defined(parseIp(address), `address ${address}`);

/** 0 and '' stand for an absent attribute. */
interface Rule {
  readonly family: IpFamily;
  readonly priority: number;
  readonly mark: number;
  readonly table: number;
  readonly iif: string;
}

interface Route {
  readonly family: IpFamily;
  readonly table: number;
  readonly to: LinkAddress;
  readonly index: number;
  readonly gateway: string | null;
}

/**
 * Adds what is missing and deletes what is left over. Returns whether it deleted a rule or route.
 *
 * @param socket must filter its dumps, because a host may have a million routes
 * @param isThorough also empties the tables to which no rule leads
 */
export function setPolicyRouting(
  socket: NetlinkSocket,
  gateways: readonly GatewayRoute[],
  isThorough = false,
): boolean {
  const rules = difference(listRules(socket), gateways.flatMap(rulesOf), ruleKey);
  const slots = new Set(
    isThorough
      ? Array.from({ length: SLOT_MASK }, (_, at) => at + 1)
      : [...gateways.map(({ slot }) => slot), ...rules.stale.map(({ mark }) => mark & SLOT_MASK)],
  );
  slots.delete(0);
  const routes = difference(
    [...slots].flatMap((slot) => listRoutes(socket, FIRST_TABLE + slot)),
    gateways.flatMap((gateway) => routesOf(socket, gateway)),
    routeKey,
  );
  for (const rule of rules.stale) changeRule(socket, RTM_DELRULE, rule);
  for (const route of routes.stale) changeRoute(socket, RTM_DELROUTE, route);
  for (const rule of rules.missing) changeRule(socket, RTM_NEWRULE, rule);
  for (const route of routes.missing) changeRoute(socket, RTM_NEWROUTE, route);
  return rules.stale.length + routes.stale.length > 0;
}

function difference<T>(
  found: readonly T[],
  wanted: readonly T[],
  keyOf: (item: T) => string,
): { readonly stale: readonly T[]; readonly missing: readonly T[] } {
  const [has, wants] = [found, wanted].map((all) => new Map(all.map((it) => [keyOf(it), it])));
  return {
    stale: found.filter((it) => !wants?.has(keyOf(it))),
    missing: [...(wants ?? [])].flatMap(([key, it]) => (has?.has(key) ? [] : [it])),
  };
}

const ruleKey = (it: Rule): string => [it.family, it.priority, it.mark, it.table, it.iif].join();
const routeKey = ({ family, table, to, index, gateway }: Route): string =>
  [family, table, to.address, to.prefixLength, index, gateway].join();

/** In the order in which they must be added. */
function rulesOf({ family, slot, interface: iif }: GatewayRoute): readonly Rule[] {
  const rule = (at: number, fields: Partial<Rule>): Rule => ({
    ...{ family, priority: FIRST_PRIORITY + at, mark: 0, table: 0, iif: '' },
    ...fields,
  });
  return [
    // The target of the next rule, which does nothing.
    rule(3, {}),
    // A request skips the table. Its reverse-path check has the pod's interface as `iif`.
    rule(0, { mark: markOf('request', slot), iif }),
    // Egress takes all routes of the host except for the default route.
    rule(1, { mark: markOf('egress', slot), table: RT_TABLE_MAIN }),
    rule(2, { mark: markOf('reply', slot), table: FIRST_TABLE + slot }),
  ];
}

function changeRule(socket: NetlinkSocket, type: number, rule: Rule): void {
  const { family, priority, mark, table, iif } = rule;
  const action = table !== 0 ? FR_ACT_TO_TBL : mark !== 0 ? FR_ACT_GOTO : FR_ACT_NOP;
  const mask = GATEWAY_BIT | SLOT_MASK | (mark & (kindBits.request | kindBits.egress));
  const payload = Buffer.concat([
    Buffer.concat([Uint8Array.of(afOf(family), 0, 0, 0, 0, 0, 0, action)], HEADER_BYTES),
    attribute(FRA_PRIORITY, u32(priority)),
    attribute(FRA_PROTOCOL, Uint8Array.of(RTPROT_KERNEL)),
    ...(mark === 0 ? [] : [attribute(FRA_FWMARK, u32(mark)), attribute(FRA_FWMASK, u32(mask))]),
    ...(iif === '' ? [] : [attribute(FRA_IIFNAME, cString(iif))]),
    ...(table === 0 ? [] : [attribute(FRA_TABLE, u32(table))]),
    ...(table === RT_TABLE_MAIN ? [attribute(FRA_SUPPRESS_PREFIXLEN, u32(0))] : []),
    ...(action === FR_ACT_GOTO ? [attribute(FRA_GOTO, u32(LAST_PRIORITY))] : []),
  ]);
  const [flags, verb] = type === RTM_NEWRULE ? [NLM_F_CREATE, 'add'] : [0, 'delete'];
  const what = `${verb} the IPv${family} routing rule ${priority}`;
  unless([Errno.ENOENT], () => socket.acknowledge({ type, flags, payload, what }));
}

function listRules(socket: NetlinkSocket): readonly Rule[] {
  return families.flatMap((family) =>
    dump(socket, RTM_GETRULE, family, []).flatMap((bytes) => {
      const attributes = decodeAttributes(bytes.subarray(HEADER_BYTES));
      const number = (type: number): number => attributes.get(type)?.readUInt32LE(0) ?? 0;
      const [priority, iif] = [number(FRA_PRIORITY), attributes.get(FRA_IIFNAME)];
      const isOurs =
        priority >= FIRST_PRIORITY &&
        priority <= LAST_PRIORITY &&
        attributes.get(FRA_PROTOCOL)?.[0] === RTPROT_KERNEL;
      if (!isOurs) return [];
      const [mark, table] = [number(FRA_FWMARK), number(FRA_TABLE)];
      return { family, priority, mark, table, iif: iif ? fromCString(iif) : '' };
    }),
  );
}

function routesOf(socket: NetlinkSocket, route: GatewayRoute): readonly Route[] {
  const { family, index, gateway } = route;
  const common = { family, index, table: FIRST_TABLE + route.slot };
  // A host without an address on the link may have a route to its subnet.
  const routed = [gateway, route.ranges[0]?.split('-')[0] ?? gateway].flatMap((address) => {
    const found = address.startsWith('fe80:') ? null : routeTo(socket, bytesOf(address), null);
    const isOnLink = found?.index === index && found.gateway === null && found.prefixLength > 0;
    return isOnLink ? [{ address, prefixLength: found.prefixLength }] : [];
  });
  return [
    ...[...route.subnets, ...routed].map((it) => ({ ...common, to: networkOf(it), gateway: null })),
    { ...common, to: networkOf({ address: gateway, prefixLength: 0 }), gateway },
  ];
}

function networkOf({ address, prefixLength }: LinkAddress): LinkAddress {
  const maskAt = (at: number): number => 0xff00 >> Math.min(8, Math.max(0, prefixLength - 8 * at));
  return { address: formatIp(bytesOf(address).map((it, at) => it & maskAt(at))), prefixLength };
}

function changeRoute(socket: NetlinkSocket, type: number, route: Route): void {
  const { family, table, to, index, gateway } = route;
  const scope = gateway === null ? RT_SCOPE_LINK : RT_SCOPE_UNIVERSE;
  const payload = Buffer.concat([
    Uint8Array.of(afOf(family), to.prefixLength, 0, 0, 0, RTPROT_KERNEL, scope, RTN_UNICAST),
    u32(gateway === null ? 0 : RTNH_F_ONLINK),
    attribute(RTA_TABLE, u32(table)),
    attribute(RTA_DST, bytesOf(to.address)),
    attribute(RTA_OIF, u32(index)),
    ...(gateway === null ? [] : [attribute(RTA_GATEWAY, bytesOf(gateway))]),
  ]);
  const [flags, verb] =
    type === RTM_NEWROUTE ? [NLM_F_CREATE | NLM_F_REPLACE, 'add'] : [0, 'delete'];
  const target = gateway === null ? `to ${to.address}/${to.prefixLength}` : `via ${gateway}`;
  // A link that is down or gone has no routes, and holds no VIP.
  unless([Errno.ESRCH, Errno.ENODEV, ENETDOWN], () =>
    socket.acknowledge({ type, flags, payload, what: `${verb} the route ${target}` }),
  );
}

function listRoutes(socket: NetlinkSocket, table: number): readonly Route[] {
  return families.flatMap((family) =>
    dump(socket, RTM_GETROUTE, family, [attribute(RTA_TABLE, u32(table))]).flatMap((bytes) => {
      const [hop] = decodeHops(bytes);
      const attributes = decodeAttributes(bytes.subarray(HEADER_BYTES));
      if (hop === undefined || attributes.get(RTA_TABLE)?.readUInt32LE(0) !== table) return [];
      const address = formatIp(attributes.get(RTA_DST) ?? new Uint8Array(family === 4 ? 4 : 16));
      const to = { address, prefixLength: bytes.readUInt8(1) };
      return bytes.readUInt8(5) === RTPROT_KERNEL ? [{ family, table, to, ...hop }] : [];
    }),
  );
}

/** Empty for a table that has never had a route, and for a family that the kernel lacks. */
function dump(
  socket: NetlinkSocket,
  type: number,
  family: IpFamily,
  filters: readonly Buffer[],
): readonly Buffer[] {
  const payload = Buffer.concat([
    Buffer.concat([Uint8Array.of(afOf(family))], HEADER_BYTES),
    ...filters,
  ]);
  let rows: readonly Buffer[] = [];
  unless([Errno.ENOENT, Errno.EOPNOTSUPP, EAFNOSUPPORT], () => {
    rows = socket.dump({ type, payload, what: 'list routes and rules' }).map((it) => it.payload);
  });
  return rows.filter((bytes) => bytes[0] === afOf(family));
}
