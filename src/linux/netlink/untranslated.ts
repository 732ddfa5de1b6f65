/** Deletes conntrack entries that a missing DNAT rule has left. See untranslated-flows.ts. */
import { ipFamily } from '../../base/ip.ts';
import type { OpenPort } from '../../vip/responder.ts';
import { type Connection, Conntrack, isTranslated } from './conntrack.ts';

/**
 * Opened on first use, and never closed. Closing a netfilter socket blocks the thread until any
 * nftables transaction in progress has ended, and kube-proxy is likely to be writing its rules now.
 * With a thousand Services, that can outlast a lease or a grant.
 */
let conntrack: Conntrack | undefined;

/**
 * Deletes the TCP and UDP entries for these ports of these addresses that have neither DNAT nor a
 * reply, and returns their number. The connections that pods open from a VIP (egress) do not match,
 * because the VIP is not their original destination.
 */
export async function endUntranslated(
  ports: ReadonlyMap<string, readonly OpenPort[]>,
): Promise<number> {
  const isStuck = (connection: Connection): boolean => {
    const { protocol, to } = connection;
    if (isTranslated(connection)) return false;
    return (
      ports.get(to.address)?.some((it) => it.protocol === protocol && it.port === to.port) === true
    );
  };
  conntrack ??= new Conntrack();
  let count = 0;
  for (const family of new Set([...ports.keys()].flatMap((it) => ipFamily(it) ?? []))) {
    const stuck = await conntrack.find(family, 'unanswered', isStuck);
    await conntrack.drop(stuck);
    count += stuck.length;
  }
  return count;
}
