/** The nftables rules that reset single IPVS connections. Pure text. */

import type { Connection } from '../netlink/conntrack.ts';
import { ADDRESS_TYPE, addSet } from '../nftables/sets.ts';
import { IPVS_TABLE } from './rules.ts';

/**
 * The priority of the reset chains in the input hook. They must see a packet before IPVS, which
 * takes it at priority 99.
 */
const BEFORE_IPVS = 96;

/** The chain for each address family. Each has one rule, and a set of the same name. */
export const RESET_CHAINS = { 4: 'resets4', 6: 'resets6' } as const;

/**
 * Returns an nft script that, for a short time, answers the packets of these connections with a TCP
 * reset before IPVS sees them. It is needed because IPVS cannot delete single connections. The
 * script also creates its chain, which does not exist before the first reset.
 */
export function resetRules(
  family: 4 | 6,
  connections: readonly Pick<Connection, 'client' | 'to'>[],
): string {
  const ip = family === 4 ? 'ip' : 'ip6';
  const end = [ADDRESS_TYPE[family], 'inet_service'] as const;
  const chain = RESET_CHAINS[family];
  const set = addSet(`inet ${IPVS_TABLE}`, chain, [...end, ...end], {
    settings: ['timeout 5s'],
  });
  const name = `inet ${IPVS_TABLE} ${chain}`;
  const tuple = `${ip} saddr . tcp sport . ${ip} daddr . tcp dport`;
  const tuples = connections.map(
    ({ client, to }) => `${client.address} . ${client.port} . ${to.address} . ${to.port}`,
  );
  return `${set}add chain ${name} { type filter hook input priority ${BEFORE_IPVS}; }
flush chain ${name}
add rule ${name} ${tuple} @${chain} tcp flags & syn == 0 reject with tcp reset
add element ${name} { ${tuples.join(', ')} }
`;
}
