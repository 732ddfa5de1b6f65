/** The nftables table that gives pods their Service's VIP as source address. Pure. */

import type { Millis } from '../../base/clock.ts';
import { canonicalIp } from '../../base/ip.ts';
import type { EgressRule } from '../../vip/responder.ts';
import { setMark } from '../gateway/marks.ts';
import { chain } from '../nftables/chain-text.ts';
import { nftInterface, oneOf, removeTable, replaceTable, TABLE } from '../nftables/nft.ts';
import { declareSet } from '../nftables/sets.ts';
import type { TableScript } from '../nftables/table-keeper.ts';
import { FIRST_REPLY_PORT, REPLY_PROTOCOLS } from './open-ports.ts';

export const EGRESS_TABLE = `${TABLE}_egress`;
/**
 * Our SNAT must run before a CNI's masquerading (srcnat, 100), because only the first translation
 * takes effect.
 */
const SNAT_PRIORITY = 90;
/**
 * The filter chain runs after conntrack (-200), so that it can recognize replies. It runs before
 * DNAT (-100), so that replies are still addressed to the VIP.
 */
const FILTER_PRIORITY = -150;
/**
 * The priority of the chain that marks packets for a pool's gateway. It runs after DNAT, which
 * decides the destination, and after the reverse-path checks of firewalls.
 */
const ROUTING_PRIORITY = 990;
const REPLY_PORTS = `${FIRST_REPLY_PORT}-65535`;
const CHAIN_PREFIX = 'vip_';
/**
 * How often the table must be rewritten to renew the pods' addresses in it. Those addresses expire
 * on purpose. If the agent is gone, a deleted pod's address may pass to an unrelated pod, which
 * must not get the VIP as its source.
 */
export const REFRESH_MS: Millis = 120_000;
/**
 * The timeout of the pods' addresses in the table. It is long enough that, when the agent stops
 * rewriting the table, they last as long as a VIP can stay on this host without an agent (`SOLE_MS`
 * in sole-vips.ts).
 */
const POD_SECONDS = 720;

export function egressScript(rules: readonly EgressRule[]): TableScript {
  if (rules.length === 0) return { text: removeTable('inet', EGRESS_TABLE), ruleCount: 0 };
  const routed = rules.filter(({ gatewaySlot }) => gatewaySlot !== undefined);
  const routingHook = `type filter hook prerouting priority ${ROUTING_PRIORITY};`;
  const chains: readonly (readonly [name: string, hook: string, rules: readonly string[]])[] = [
    ...rules.map((rule) => [chainOf(rule.address), '', translation(rule)] as const),
    ...routed.map((rule) => [routingChainOf(rule.address), '', marking(rule)] as const),
    ...(routed.length > 0 ? [['routing', routingHook, routed.map(routing)] as const] : []),
    ['only_replies', '', ['ct direction reply accept', 'drop']],
    [
      'prerouting',
      `type filter hook prerouting priority ${FILTER_PRIORITY};`,
      rules.flatMap(filter),
    ],
    ['postrouting', `type nat hook postrouting priority ${SNAT_PRIORITY};`, rules.map(selection)],
  ];
  const body = chains.map(([name, hook, lines]) => chain(name, [hook, ...lines]));
  return {
    text: replaceTable('inet', [...rules.map(podSet), ...body].join(''), EGRESS_TABLE),
    ruleCount: chains.reduce((sum, [, , lines]) => sum + lines.length, 0),
  };
}

/** Empties the chains of these VIPs, so that their pods get their usual source. */
export function disablingScript(addresses: readonly string[]): string {
  return addresses
    .flatMap((address) => [chainOf(address), routingChainOf(address)])
    .flatMap((chain) =>
      ['add', 'flush'].map((verb) => `${verb} chain inet ${EGRESS_TABLE} ${chain}\n`),
    )
    .join('');
}

function podSet({ address, pods }: EgressRule): string {
  const type = familyOf(address) === 'ip6' ? 'ipv6_addr' : 'ipv4_addr';
  const settings = ['flags timeout', `timeout ${POD_SECONDS}s`];
  return declareSet(`${chainOf(address)}_pods`, [type], { settings, elements: pods });
}

/**
 * The name of a VIP's chain. It contains the VIP, so that the cleanup after a killed agent can find
 * the VIPs by listing the chains.
 */
function chainOf(address: string): string {
  return CHAIN_PREFIX + address.replaceAll(':', '_');
}

function routingChainOf(address: string): string {
  return `route_${chainOf(address)}`;
}

export function vipOfChain(name: string): string | null {
  if (!name.startsWith(CHAIN_PREFIX)) return null;
  return canonicalIp(name.slice(CHAIN_PREFIX.length).replaceAll('_', ':'));
}

function familyOf(address: string): 'ip' | 'ip6' {
  return address.includes(':') ? 'ip6' : 'ip';
}

/**
 * The rule that sends the pods' packets to the chain that marks them for the pool's gateway. It
 * matches only a connection's first packet, because the gateway's own nftables table recognizes the
 * later ones by the connection's VIP.
 */
function routing({ address }: EgressRule): string {
  const pods = `${familyOf(address)} saddr @${chainOf(address)}_pods`;
  return `ct status & confirmed == 0 ${pods} jump ${routingChainOf(address)}`;
}

/**
 * The rules that mark packets to be routed through the pool's gateway. They mark the same traffic
 * that {@link translation} gives the VIP as its source.
 */
function marking({ address, hosts, networks, gatewaySlot = 0 }: EgressRule): string[] {
  const internal = [...hosts, ...networks];
  return [
    ...(internal.length > 0 ? [`${familyOf(address)} daddr ${oneOf(internal)} accept`] : []),
    `meta l4proto ${oneOf(REPLY_PROTOCOLS)} ${setMark('egress', gatewaySlot)}`,
  ];
}

/**
 * The rule that selects the pods' packets for translation, if they leave by one of the VIP's
 * interfaces. Packets on other interfaces are not translated. Those interfaces lead to overlay
 * networks and local pods, and have no fence that would stop packets from a VIP that this host has
 * lost.
 */
function selection({ address, interfaces }: EgressRule): string {
  const links = oneOf(interfaces.map(nftInterface));
  const chain = chainOf(address);
  return `${familyOf(address)} saddr @${chain}_pods oifname ${links} jump ${chain}`;
}

/**
 * The rules that give the pods' packets the VIP as their source, except for traffic inside the
 * cluster. Traffic counts as inside the cluster by its destination, and also if its next hop is a
 * node. The second test covers the pods behind that node, no matter how the CNI assigns their
 * addresses. For traffic to a Service, the destination that is tested is the endpoint that
 * kube-proxy has chosen.
 */
function translation({ address, hosts, networks, ports, singlePods = [] }: EgressRule): string[] {
  const ip = familyOf(address);
  const snat = `snat ${ip} to ${ip === 'ip6' ? `[${address}]` : address}`;
  const internal = [...hosts, ...networks];
  const keepingPort = (protocol: string): string[] => {
    const served = ports.filter((it) => it.protocol === protocol).map(({ port }) => `${port}`);
    if (served.length === 0 || singlePods.length === 0) return [];
    const match = `${ip} saddr ${oneOf(singlePods)} ${protocol} sport ${oneOf(served)}`;
    return [`${match} ${snat}:${protocol} sport`];
  };
  return [
    'fib saddr type local accept',
    ...(hosts.length > 0 ? [`rt ${ip} nexthop ${oneOf(hosts)} accept`] : []),
    ...(internal.length > 0 ? [`${ip} daddr ${oneOf(internal)} accept`] : []),
    ...REPLY_PROTOCOLS.flatMap(keepingPort),
    ...REPLY_PROTOCOLS.map((protocol) => `meta l4proto ${protocol} ${snat}:${REPLY_PORTS}`),
  ];
}

/**
 * The rules that protect the VIP's *reply ports*, the range from which the pods' outgoing
 * connections get their source ports. They admit only replies there, except on ports that the
 * Service itself serves. Without them, clients could reach the host's own servers on those ports,
 * because kube-proxy in IPVS mode makes the VIP a local address.
 */
function filter({ address, ports }: EgressRule): string[] {
  return REPLY_PROTOCOLS.map((protocol) => {
    const served = ports
      .filter((it) => it.protocol === protocol && it.port >= FIRST_REPLY_PORT)
      .map(({ port }) => `${port}`);
    const unserved = served.length > 0 ? ` ${protocol} dport != ${oneOf(served)}` : '';
    const to = `${familyOf(address)} daddr ${address} ${protocol} dport ${REPLY_PORTS}`;
    return `${to}${unserved} jump only_replies`;
  });
}
