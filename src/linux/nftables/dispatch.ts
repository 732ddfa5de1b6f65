/**
 * Sends a packet to the chain of its frontend without a verdict map (see sets.ts). Pure text.
 *
 * A dispatcher is a chain with a rule for each frontend, and a set of those frontends for each
 * family. Only packets in the sets enter the chain, so other traffic pays for one lookup.
 */
import type { ForwardPlan } from '../../lb/ports.ts';
import { declareSet, endpointKey } from './sets.ts';

export type Frontend = Pick<ForwardPlan, 'address' | 'protocol' | 'port'>;

/**
 * Declares the dispatcher's chain and sets, for use in a table's body. If they exist already, they
 * keep their content.
 */
export function declareDispatcher(name: string): string {
  const sets = ([4, 6] as const).map((family) => declareSet(name + family, endpointKey(family)));
  return `${sets.join('')}  chain ${name} {\n  }\n`;
}

/** Two rules for a chain's body. */
export function enterDispatcher(name: string): string {
  return `    ip daddr . meta l4proto . th dport @${name}4 goto ${name}
    ip6 daddr . meta l4proto . th dport @${name}6 goto ${name}
`;
}

export function elementOf({ address, protocol, port }: Frontend): string {
  return `${address} . ${protocol} . ${port}`;
}

export function dispatchRule({ address, protocol, port }: Frontend, chain: string): string {
  const ip = address.includes(':') ? 'ip6' : 'ip';
  return `${ip} daddr ${address} ${protocol} dport ${port} goto ${chain}`;
}
