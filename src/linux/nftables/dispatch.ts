/**
 * Builds the nftables rules that send a packet to the chain of its frontend. They avoid verdict
 * maps, for the reason given in sets.ts. This module only builds text.
 *
 * A *dispatcher* consists of a chain with one rule for each frontend, and of one set of those
 * frontends for each address family. Only packets that match a set enter the chain, so all other
 * traffic costs just one lookup.
 */
import type { FrontendEndpoint } from '../../lb/ports.ts';
import { declareSet, endpointKey } from './sets.ts';

/**
 * Declares the dispatcher's chain and sets, for use in a table's body. If they exist already, they
 * keep their content.
 */
export function declareDispatcher(name: string): string {
  const sets = ([4, 6] as const).map((family) => declareSet(name + family, endpointKey(family)));
  return `${sets.join('')}  chain ${name} {\n  }\n`;
}

/**
 * The two rules, for IPv4 and IPv6, that send a frontend's packets from another chain to the
 * dispatcher's chain.
 */
export function enterDispatcher(name: string): string {
  return `    ip daddr . meta l4proto . th dport @${name}4 goto ${name}
    ip6 daddr . meta l4proto . th dport @${name}6 goto ${name}
`;
}

export function elementOf({ address, protocol, port }: FrontendEndpoint): string {
  return `${address} . ${protocol} . ${port}`;
}

export function dispatchRule({ address, protocol, port }: FrontendEndpoint, chain: string): string {
  const ip = address.includes(':') ? 'ip6' : 'ip';
  return `${ip} daddr ${address} ${protocol} dport ${port} goto ${chain}`;
}
