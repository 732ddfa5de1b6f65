/** Finds the host firewall's input chains that accept what this host has to receive. */
import { hostOf, ipFamily } from '../../base/ip.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { NetlinkSocket } from '../../linux/netlink/socket.ts';
import { Firewall, type Syn } from '../../linux/nftables/host-firewall.ts';
import { NETLINK_NETFILTER } from '../../linux/nftables/nft.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link } from '../../vip/ports.ts';

/** The chains that let the other members reach `memberPort` and the frontends over TCP. */
export async function openChains(
  document: StatusDocument | null,
  memberPort: number,
  links: readonly Link[],
): Promise<readonly string[]> {
  const { members = [], frontends = [] } = document ?? {};
  const hosts = members.map(({ address }) => hostOf(address));
  const local = links
    .filter(({ loopback }) => !loopback)
    .toSorted((a, b) => b.defaultRouteOf.length - a.defaultRouteOf.length)
    .flatMap(({ name, addresses }) => addresses.map(({ address }) => ({ name, address })));
  const own = local.find(({ address }) => hosts.includes(address)) ?? local[0];
  if (own === undefined) return [];
  const role = members.find(({ name }) => name === document?.self.name)?.role;
  const served = role === 'speaker' || role === 'witness' ? [] : frontends;
  const targets = [{ address: own.address, port: memberPort }, ...served];
  const syns = targets.flatMap(({ address, port }): readonly Syn[] => {
    const link = links.find((it) => isNear(address, it))?.name ?? own.name;
    const peers = hosts.filter((it) => it !== own.address && ipFamily(it) === ipFamily(address));
    // The firewall's rules are evaluated for an imagined SYN from each peer. If there is no peer
    // yet, the SYN's destination address is used as its source too, to stand for some host in the
    // same subnet.
    return (peers.length > 0 ? peers : [address]).map((from) => ({ from, link, address, port }));
  });
  using socket = new NetlinkSocket(NETLINK_NETFILTER);
  const arrivals = links.filter(({ name }) => syns.some(({ link }) => link === name));
  return await new Firewall(socket, () => arrivals).chainsAccepting(syns);
}
