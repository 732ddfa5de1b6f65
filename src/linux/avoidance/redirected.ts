/**
 * Ends redirected connections. A client pools one under the dead pod's address, and conntrack would
 * keep sending it to the substitute, whichever pod has that address by then.
 */
import { formatIp } from '../../base/ip.ts';
import { inOwnTurn } from '../../base/slices.ts';
import type { Steering } from '../../cluster/avoidance.ts';
import { type Connection, Conntrack, endMatchingSync, isTranslated } from '../netlink/conntrack.ts';
import { querySocket, setKeys, tableExists } from '../nftables/nft.ts';
import { flushSet } from '../nftables/removal.ts';
import { nudge } from '../packets/nudge.ts';
import { ACTIVE_SET, AVOID_TABLE, REDIRECTED_SETS } from './rules.ts';

const NUDGES_PER_TURN = 64;

/** Makes the TCP clients of one family send a packet, and so notice a reset. */
export async function nudgeInTurns(connections: readonly Connection[]): Promise<void> {
  const open = connections.filter(isOpenTcp);
  for (let at = 0; at < open.length; at += NUDGES_PER_TURN) {
    await inOwnTurn(async () => nudge(open.slice(at, at + NUDGES_PER_TURN)));
  }
}

/** Ends the connections to these addresses that none of the installed `redirects` would make. */
export async function endOutdated(
  conntrack: Conntrack,
  addresses: ReadonlySet<string>,
  redirects: readonly Steering[],
): Promise<void> {
  const byAddress = Map.groupBy(redirects, ({ address }) => address);
  const isOutdated = (it: Connection): boolean =>
    isRedirected(it, addresses) && !byAddress.get(it.to.address)?.some((rule) => permits(rule, it));
  for (const family of new Set([...addresses].map((it) => (it.includes(':') ? 6 : 4)))) {
    const outdated = await conntrack.find(family, 'translated', isOutdated);
    // The table resets these only while they have their entries. No pod may be there to do it.
    await nudgeInTurns(outdated.filter(({ to }) => !byAddress.has(to.address)));
    await conntrack.drop(outdated);
    // These now reach a pod that does not know them.
    await nudgeInTurns(outdated.filter(({ to }) => byAddress.has(to.address)));
  }
}

/** Ends the redirects of any agent's table, and their connections. Blocks, and needs no nft. */
export function endRecorded(): void {
  const addresses = recordedAddresses();
  if (addresses.size === 0) return;
  flushSet('inet', ACTIVE_SET, AVOID_TABLE);
  endMatchingSync(
    querySocket(),
    addresses,
    (it) => isRedirected(it, addresses),
    (found) => nudge(found.filter(isOpenTcp)),
  );
}

/** Ends the matching connections with DNAT, except those that the table accounts for. */
export async function endTranslated(matches: (connection: Connection) => boolean): Promise<void> {
  const conntrack = new Conntrack();
  try {
    for (const family of [4, 6] as const) {
      const found = await conntrack.find(
        family,
        'translated',
        (it) => it.state !== 'closed' && matches(it),
      );
      const recorded = recordedAddresses();
      const orphans = found.filter(({ to }) => !recorded.has(to.address));
      await conntrack.drop(orphans);
      await nudgeInTurns(orphans);
    }
  } finally {
    conntrack.close();
  }
}

function recordedAddresses(): ReadonlySet<string> {
  const sets = tableExists('inet', AVOID_TABLE) ? Object.values(REDIRECTED_SETS) : [];
  return new Set(sets.flatMap((set) => setKeys('inet', set, AVOID_TABLE)).map(formatIp));
}

function isRedirected(connection: Connection, addresses: ReadonlySet<string>): boolean {
  return (
    addresses.has(connection.to.address) &&
    isTranslated(connection) &&
    connection.state !== 'closed'
  );
}

function permits(rule: Steering, { protocol, client, to, answers }: Connection): boolean {
  return (
    rule.protocol === protocol &&
    rule.port === to.port &&
    rule.sources?.includes(client.address) !== false &&
    rule.except?.includes(client.address) !== true &&
    rule.targets.some(({ address, port }) => address === answers.address && port === answers.port)
  );
}

function isOpenTcp({ protocol, state }: Connection): boolean {
  return protocol === 'tcp' && state === 'open';
}
