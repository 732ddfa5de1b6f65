/**
 * Deletes conntrack entries that a missing DNAT rule has left. NAT rules see only a flow's first
 * packet, so a client that keeps sending from one port would never get the rule once it is there.
 */
import { ipFamily } from '../../base/ip.ts';
import type { Redirect } from '../../lb/ports.ts';
import type { OpenPort } from '../../vip/responder.ts';
import { type Connection, Conntrack } from './conntrack.ts';
import { listAddresses, NETLINK_ROUTE } from './rtnetlink.ts';
import { NetlinkSocket } from './socket.ts';

/**
 * Opened on first use, and never closed. Closing a netfilter socket blocks the thread until any
 * nftables transaction in progress has ended, and kube-proxy is likely to be writing its rules now.
 * With a thousand Services, that can outlast a lease or a grant.
 */
let conntrack: Conntrack | undefined;

/**
 * Deletes the TCP and UDP entries for these ports of these addresses that have neither DNAT nor a
 * reply. The connections that pods open from a VIP (egress) do not match, because the VIP is not
 * their original destination. See untranslated-flows.ts.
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

/**
 * Deletes the entries that lead a client of these redirects to another port of the VIP than
 * `toPort`, and returns their number. TCP connections that have had a reply are kept, and so are
 * the entries for a VIP that is on another host.
 */
export async function endBypassing(redirects: readonly Redirect[]): Promise<number> {
  if (redirects.length === 0) return 0;
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const local = new Set(listAddresses(socket).map(({ address }) => address));
  const here = redirects.filter(({ address }) => local.has(address));
  const proxyPorts = new Map(here.map((it) => [frontendOf(it), it.toPort]));
  const bypasses = ({ protocol, to, answers, isAnswered }: Connection): boolean => {
    const proxyPort = proxyPorts.get(frontendOf({ ...to, protocol }));
    if (proxyPort === undefined || (protocol === 'tcp' && isAnswered)) return false;
    return answers.address === to.address && answers.port !== proxyPort;
  };
  conntrack ??= new Conntrack();
  const table = conntrack;
  // All VIPs are requested at the same time, so that one conntrack dump can serve them all.
  const vips = [...new Map(here.map((it) => [`${it.address} ${it.protocol}`, it])).values()];
  const ended = await Promise.all(vips.map((it) => table.end(it.address, it.protocol, bypasses)));
  return ended.flat().length;
}

export function frontendOf({ address, protocol, port }: Omit<Redirect, 'toPort'>): string {
  return `${address} ${protocol} ${port}`;
}
