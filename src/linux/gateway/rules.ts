/**
 * The nftables tables that mark the packets of pools with a gateway, so that routing rules can send
 * them through that gateway. Pure.
 *
 * A plain `ip rule from VIP` would not work, because a reply is routed while it still has the pod's
 * address.
 */
import type { GatewayRoute } from '../../vip/gateway.ts';
import { chain } from '../nftables/chain-text.ts';
import { nftInterface, oneOf, replaceTable, TABLE } from '../nftables/nft.ts';
import type { TableScript } from '../nftables/table-keeper.ts';
import { ECHO_MARK, ECHO_TTL } from '../packets/echo-frames.ts';
import { PROBE_MARK, PROBE_TTL } from '../packets/probe-socket.ts';
import { CONNECTION_MARK, hex, MARK_MASK, markKinds, markOf, setMark } from './marks.ts';

export const GATEWAY_TABLE = `${TABLE}_gateway`;
/** After conntrack (-200), and before DNAT (-100) and the reverse-path checks of firewalls. */
const REQUEST_PRIORITY = -190;
/**
 * Replies are marked after the firewalls' reverse-path checks. With the mark set, such a check
 * would look for the route back to the pod in the pool's table, which is the wrong table for it.
 */
const REPLY_PRIORITY = 1_000;
/**
 * The mark is removed before IPVS sees a request, because IPVS routes the request again, and the
 * mark would affect that route.
 */
const INPUT_PRIORITY = -190;
const OUTPUT_PRIORITY = -140;
/**
 * The mark is removed before a packet enters a tunnel. The tunnel's outer packet would otherwise
 * inherit the mark, and be routed by the pool's table.
 */
const POSTROUTING_PRIORITY = -190;

type Chain = readonly [name: string, hook: string, rules: readonly string[]];

export function gatewayScript(
  family: 'inet' | 'arp',
  routes: readonly GatewayRoute[],
): TableScript | null {
  const chains = family === 'inet' ? marking(routes) : arpChains(routes);
  if (chains.length === 0) return null;
  const body = chains.map(([name, hook, rules]) => chain(name, [hook, ...rules]));
  const ruleCount = chains.flatMap(([, , rules]) => rules).length;
  return { text: replaceTable(family, body.join(''), GATEWAY_TABLE), ruleCount };
}

function marking(routes: readonly GatewayRoute[]): readonly Chain[] {
  if (routes.length === 0) return [];
  const hook = (type: string, name: string, priority: number): string =>
    `type ${type} hook ${name} priority ${priority};`;
  const bit = hex(CONNECTION_MARK);
  const slots = [...new Set(routes.map(({ slot }) => slot))];
  const marks = slots.flatMap((slot) => markKinds.map((kind) => hex(markOf(kind, slot))));
  const isOurs = `meta mark & ${hex(MARK_MASK)} == ${oneOf(marks)}`;
  const unmark = [`${isOurs} meta mark set meta mark & ${hex(~MARK_MASK)}`];
  const isProbe = `tcp sequence ${PROBE_MARK * 0x1_0000}-${PROBE_MARK * 0x1_0000 + 0xffff}`;
  const replies = `ct direction reply ct mark & ${bit} != 0 goto replies`;
  return [
    [
      'record',
      '',
      [
        // The members' own probe of a Service does not come through the gateway. Its reply must not
        // leave through the gateway either, which would drop a reply whose request it has not seen.
        // So the probe's connection gets no conntrack mark.
        `ip ttl ${PROBE_TTL} ${isProbe} accept`,
        `ip6 hoplimit ${PROBE_TTL} ${isProbe} accept`,
        `ct direction original ct mark set ct mark | ${bit}`,
      ],
    ],
    ['replies', '', routes.map((route) => byConnection('original', route, 'reply'))],
    ['egress', '', routes.map((route) => byConnection('reply', route, 'egress'))],
    ['requests', hook('filter', 'prerouting', REQUEST_PRIORITY), routes.flatMap(requests)],
    [
      'prerouting',
      hook('filter', 'prerouting', REPLY_PRIORITY),
      [replies, 'ct direction original ct status snat goto egress'],
    ],
    ['output', hook('route', 'output', OUTPUT_PRIORITY), [replies]],
    ['input', hook('filter', 'input', INPUT_PRIORITY), unmark],
    ['postrouting', hook('filter', 'postrouting', POSTROUTING_PRIORITY), unmark],
  ];
}

const ipOf = ({ family }: GatewayRoute): string => (family === 4 ? 'ip' : 'ip6');

function requests(route: GatewayRoute): readonly string[] {
  const [link, mark] = [nftInterface(route.interface), setMark('request', route.slot)];
  // Without an address on the link, a reverse-path check would drop the members' pings and NDP.
  const withoutAddress =
    route.family === 4
      ? [`icmp type echo-request ip id ${ECHO_MARK} ip ttl ${ECHO_TTL}`]
      : [`icmpv6 type echo-request ip6 flowlabel ${ECHO_MARK}`, 'icmpv6 type nd-neighbor-advert'];
  return [
    `iifname ${link} ${ipOf(route)} daddr ${oneOf(route.ranges)} ${mark} goto record`,
    ...(route.hasAddress ? [] : withoutAddress).map((it) => `iifname ${link} ${it} ${mark} accept`),
  ];
}

/** Marks a packet whose connection has one of the VIPs as its destination in that direction. */
function byConnection(
  direction: 'original' | 'reply',
  route: GatewayRoute,
  kind: 'reply' | 'egress',
): string {
  const match = `ct ${direction} ${ipOf(route)} daddr ${oneOf(route.ranges)}`;
  return `${match} ${setMark(kind, route.slot)} accept`;
}

function lacksIpv4({ family, hasAddress }: GatewayRoute): boolean {
  return family === 4 && !hasAddress;
}

/**
 * Returns the chains that clear the sender address of ARP requests on links without an IPv4
 * address. On such a link, Linux would use the address of another link, and routers that filter
 * sources ignore those requests. They do answer a request without a sender (RFC 5227).
 */
function arpChains(routes: readonly GatewayRoute[]): readonly Chain[] {
  const links = new Set(routes.filter(lacksIpv4).map((route) => nftInterface(route.interface)));
  if (links.size === 0) return [];
  const rule = `oifname ${oneOf([...links])} arp operation request arp saddr ip set 0.0.0.0`;
  return [['output', 'type filter hook output priority 10;', [rule]]];
}
