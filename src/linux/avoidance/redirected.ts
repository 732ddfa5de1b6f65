/**
 * Ends redirected connections. While a node is dead, an ingress controller's connections to a dead
 * pod's own address are redirected to a live pod. The controller keeps such a connection in its
 * pool under the dead pod's address. Conntrack would go on sending it to the substitute, even after
 * a new pod has got that address, so the connection must end with its redirect.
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
    // These connections go to an address that has no redirect any more, and that may have no pod to
    // send a reset. Our nftables table resets them instead, but only while they have their
    // conntrack entries. So their clients are made to send a packet before the entries are deleted.
    await nudgeInTurns(outdated.filter(({ to }) => !byAddress.has(to.address)));
    await conntrack.drop(outdated);
    // These connections go to an address that is still redirected. Their entries are gone now, so a
    // client's next packet reaches a live pod that does not know the connection, and that pod sends
    // the reset.
    await nudgeInTurns(outdated.filter(({ to }) => byAddress.has(to.address)));
  }
}

/**
 * Ends the redirects that any agent's table records, and their connections. It blocks the thread,
 * and works without the `nft` program.
 */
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

/**
 * Ends the matching connections that have DNAT, except those to pod addresses that the avoidance
 * table records as redirected.
 */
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
