/** Deletes conntrack entries that a missing DNAT rule has left. See untranslated-flows.ts. */
import { ipFamily } from '../../base/ip.ts';
import type { OpenPort } from '../../vip/responder.ts';
import { type Connection, Conntrack } from './conntrack.ts';

/**
 * Opened on first use, and never closed. Closing a netfilter socket blocks the thread until any
 * nftables transaction in progress has ended, and kube-proxy is likely to be writing its rules now.
 * With a thousand Services, that can outlast a lease or a grant.
 */
let conntrack: Conntrack | undefined;

/**
 * Deletes the TCP and UDP entries for these ports of these addresses that have neither DNAT nor a
 * reply. The connections that pods open from a VIP (egress) do not match, because the VIP is not
 * their original destination.
 *
 * Returns how many of them were in zone 0, as a sign that kube-proxy's rule may still be missing.
 * An entry in another zone is no such sign. Open vSwitch, for example, tracks a flow in its own
 * zone before kube-proxy translates it, so a one-way flow that works creates its entry there again.
 */
export async function endUntranslated(
  ports: ReadonlyMap<string, readonly OpenPort[]>,
): Promise<number> {
  const isStuck = ({ protocol, to }: Connection): boolean =>
    ports.get(to.address)?.some((it) => it.protocol === protocol && it.port === to.port) === true;
  const addresses = [...ports.keys()];
  conntrack ??= new Conntrack();
  let count = 0;
  for (const family of new Set(addresses.flatMap((it) => ipFamily(it) ?? []))) {
    const stuck = await conntrack.find(family, 'unanswered, untranslated', isStuck, addresses);
    await conntrack.drop(stuck);
    count += stuck.filter(({ hasZone }) => !hasZone).length;
  }
  return count;
}
