/**
 * Enforces the frontends' `allowedSources` lists with an nftables table. It runs before conntrack
 * and every data path. Every member has the table, not only the holder, because members forward
 * their own clients' connections and receive those that the holder relays.
 */

import { ipFamily } from '../../base/ip.ts';
import type { AllowList, SourceFilter } from '../../lb/ports.ts';
import { declareDispatcher, dispatchRule, elementOf, enterDispatcher } from './dispatch.ts';
import { chainOf } from './forwarding-rules.ts';
import { replaceTable, TABLE } from './nft.ts';
import { keepTable, type TableScript } from './table-keeper.ts';

export const ACCESS_TABLE = `${TABLE}_access`;

/**
 * Matches the packets of the `relay` data path's self-test, which must pass even if the sending
 * member is not an allowed source. They are a SYN and a RST without options or data. They are
 * recognized by a nonzero acknowledgment number, which is normally unused without the ACK flag. A
 * forbidden client that forges such a SYN gets a SYN-ACK but no connection, because all its
 * segments with ACK or data are dropped.
 */
const PROBE = 'tcp flags & ack == 0 tcp ackseq != 0 tcp sport 20000-29999';

const FRAME = `${declareDispatcher('frontends')}  chain unlisted {
    ip length 40 ${PROBE} accept
    ip6 length 20 ${PROBE} accept
    counter drop
  }
${hook('prerouting')}${hook('output')}`;
const FRAME_RULES = 7;

function hook(name: string): string {
  return `  chain ${name} {
    type filter hook ${name} priority raw - 2; policy accept;
${enterDispatcher('frontends')}  }
`;
}

function scriptOf(lists: readonly AllowList[]): TableScript | null {
  if (lists.length === 0) return null;
  const table = `inet ${ACCESS_TABLE}`;
  const frontends = lists.map((list) => {
    const { address, allowedSources } = list;
    const [family, chain] = [ipFamily(address), chainOf(list)];
    const source = family === 4 ? 'ip saddr' : 'ip6 saddr';
    return `add chain ${table} ${chain}
add rule ${table} ${chain} ${source} != { ${allowedSources.join(', ')} } goto unlisted
add element ${table} frontends${family} { ${elementOf(list)} }
add rule ${table} frontends ${dispatchRule(list, chain)}
`;
  });
  const text = replaceTable('inet', FRAME, ACCESS_TABLE) + frontends.join('');
  return { text, ruleCount: FRAME_RULES + 2 * lists.length };
}

export function createSourceFilter(): SourceFilter {
  const keep = keepTable('inet', ACCESS_TABLE);
  return (lists) => keep(scriptOf(lists));
}
