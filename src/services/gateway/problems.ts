/** Describes what is wrong with a pool's gateway on this host. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import { isLinkLocal6 } from '../../base/ip.ts';
import { unlikelyRouter } from '../../cluster/spec/pool-gateway.ts';
import type { GatewayRoute, RouteFacts } from '../../vip/gateway.ts';

export type GatewayAlarm = Alarm<`service-gateway-${'failing' | 'silent' | 'setting'}`>;

export interface GatewayProblem extends GatewayAlarm {
  readonly route: GatewayRoute;
}

export const failureText = (reason: string): string =>
  `replies may not take their pool's gateway: ${reason}`;

export function silence(route: GatewayRoute): GatewayProblem {
  const { pool, gateway, family, interface: link } = route;
  const message =
    `gateway ${gateway} does not answer ${family === 4 ? 'ARP' : 'NDP'} on ${link}, ` +
    `so routed clients of pool ${pool} get no reply from this host`;
  return { route, code: 'service-gateway-silent', message };
}

export function markClash({ route, clashingRule }: RouteFacts): GatewayProblem[] {
  if (clashingRule === null) return [];
  const message =
    `another program's IPv${route.family} routing rule ${clashingRule} matches the packet marks ` +
    `of pool ${route.pool}, and can divert its traffic`;
  const remedy = 'see `ip rule`, and give that rule another mark or a wider mask';
  return [{ route, code: 'service-gateway-failing', message, remedy }];
}

export function missingSubnet({ route, hasSubnet }: RouteFacts): GatewayProblem[] {
  if (hasSubnet) return [];
  const { pool, gateway, family, interface: link } = route;
  const message =
    `the IPv${family} subnet of ${link} is unknown, so clients of pool ${pool} on that link ` +
    'get their replies through the gateway, where a firewall may drop them';
  const remedy = isLinkLocal6(gateway)
    ? `give the nodes a route to that subnet on ${link}`
    : `add the prefix length to the pool's \`gateway\`, as in ${gateway}/${family === 4 ? 24 : 64}`;
  return [{ route, code: 'service-gateway-setting', message, remedy }];
}

/**
 * Warns if the gateway's address is unlikely to be a router's.
 *
 * @param members the members' addresses. A gateway with one of these is probably a mistake.
 */
export function wrongAddress(route: GatewayRoute, members: readonly string[]): GatewayProblem[] {
  const what = unlikelyRouter(route.gateway, route.subnets, members);
  if (what === null) return [];
  const message = `gateway ${route.gateway} of pool ${route.pool} ${what}`;
  const remedy = `set the pool's \`gateway\` to the router on ${route.interface}`;
  return [{ route, code: 'service-gateway-setting', message, remedy }];
}
