/** Brings the routing rules and tables of the pools' gateways up to date, over rtnetlink. */
import { formatIp, type IpFamily, ipBytes } from '../../base/ip.ts';
import type { GatewayRoute, RouteFacts } from '../../vip/gateway.ts';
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
import { attribute, decodeAttributes, u32 } from '../netlink/message.ts';
import {
  afOf,
  changeRule,
  dumpFamily,
  HEADER_BYTES,
  listRules,
  type RoutingRule,
} from '../netlink/routing-rules.ts';
import { decodeHops, routeTo } from '../netlink/rtnetlink.ts';
import { type NetlinkSocket, NLM_F_CREATE, NLM_F_REPLACE } from '../netlink/socket.ts';
import { LAST_SLOT } from './marks.ts';
import { clashOf, FIRST_TABLE, isOurs, RTPROT_KERNEL, rulesOf } from './routing-rules.ts';

/** linux/rtnetlink.h */
const [RTM_NEWROUTE, RTM_DELROUTE] = [24, 25];
const [RTA_GATEWAY, RTNH_F_ONLINK] = [5, 4];
const ENETDOWN = 100;

const families = [4, 6] as const;

interface Route {
  readonly family: IpFamily;
  readonly table: number;
  readonly to: LinkAddress;
  readonly index: number;
  readonly gateway: string | null;
}

export interface PolicyChange {
  readonly facts: readonly RouteFacts[];
  /**
   * Deletes the routing rules that are no longer wanted. Call it once no packet gets their marks.
   * Returns whether any rule or route was left over.
   */
  removeStaleRules(): boolean;
}

/**
 * Adds what is missing, and deletes the routes that are left over.
 *
 * @param socket must filter its dumps, because a host may have a million routes
 * @param isThorough also empties the tables to which no rule leads
 */
export function setPolicyRouting(
  socket: NetlinkSocket,
  gateways: readonly GatewayRoute[],
  isThorough = false,
): PolicyChange {
  const found = families.flatMap((family) => listRules(socket, family));
  const foreign = found.filter((rule) => !isOurs(rule));
  const wanted = gateways.flatMap((gateway) => rulesOf(gateway, foreign));
  const rules = difference(found.filter(isOurs), wanted, ruleKey);
  const used = new Set([...wanted, ...rules.stale].map(({ table }) => table));
  const tables = Array.from({ length: LAST_SLOT }, (_, at) => FIRST_TABLE + at + 1);
  const byGateway = new Map(gateways.map((gateway) => [gateway, routesOf(socket, gateway)]));
  const routes = difference(
    tables.filter((it) => isThorough || used.has(it)).flatMap((it) => listRoutes(socket, it)),
    [...byGateway.values()].flat(),
    routeKey,
  );
  for (const route of routes.stale) changeRoute(socket, RTM_DELROUTE, route);
  for (const rule of rules.missing) changeRule(socket, 'add', rule);
  for (const route of routes.missing) changeRoute(socket, RTM_NEWROUTE, route);
  return {
    facts: [...byGateway].map(([route, own]) => ({
      route,
      hasSubnet: own.some(({ gateway }) => gateway === null),
      clashingRule: clashOf(route, foreign),
    })),
    removeStaleRules: () => {
      for (const rule of rules.stale) changeRule(socket, 'delete', rule);
      return rules.stale.length + routes.stale.length > 0;
    },
  };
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

function ruleKey(rule: RoutingRule): string {
  const { family, priority, mark, mask, iif, from, to, table, skipsDefaultRoute } = rule;
  return JSON.stringify([family, priority, mark, mask, iif, from, to, table, skipsDefaultRoute]);
}

const routeKey = ({ family, table, to, index, gateway }: Route): string =>
  [family, table, to.address, to.prefixLength, index, gateway].join();

function routesOf(socket: NetlinkSocket, route: GatewayRoute): readonly Route[] {
  const { family, index, gateway } = route;
  const common = { family, index, table: FIRST_TABLE + route.slot };
  // Even without an address on the link, the host may have a direct route to the subnet of the
  // gateway or the pool. Such routes are copied into the pool's table.
  const routed = [gateway, route.ranges[0]?.split('-')[0] ?? gateway].flatMap((address) => {
    const found = address.startsWith('fe80:') ? null : routeTo(socket, ipBytes(address), null);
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
  return { address: formatIp(ipBytes(address).map((it, at) => it & maskAt(at))), prefixLength };
}

function changeRoute(socket: NetlinkSocket, type: number, route: Route): void {
  const { family, table, to, index, gateway } = route;
  const scope = gateway === null ? RT_SCOPE_LINK : RT_SCOPE_UNIVERSE;
  const payload = Buffer.concat([
    Uint8Array.of(afOf(family), to.prefixLength, 0, 0, 0, RTPROT_KERNEL, scope, RTN_UNICAST),
    u32(gateway === null ? 0 : RTNH_F_ONLINK),
    attribute(RTA_TABLE, u32(table)),
    attribute(RTA_DST, ipBytes(to.address)),
    attribute(RTA_OIF, u32(index)),
    ...(gateway === null ? [] : [attribute(RTA_GATEWAY, ipBytes(gateway))]),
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
    dumpFamily(socket, RTM_GETROUTE, family, [attribute(RTA_TABLE, u32(table))]).flatMap(
      (bytes) => {
        const [hop] = decodeHops(bytes);
        const attributes = decodeAttributes(bytes.subarray(HEADER_BYTES));
        if (hop === undefined || attributes.get(RTA_TABLE)?.readUInt32LE(0) !== table) return [];
        const address = formatIp(attributes.get(RTA_DST) ?? new Uint8Array(family === 4 ? 4 : 16));
        const to = { address, prefixLength: bytes.readUInt8(1) };
        return bytes.readUInt8(5) === RTPROT_KERNEL ? [{ family, table, to, ...hop }] : [];
      },
    ),
  );
}
