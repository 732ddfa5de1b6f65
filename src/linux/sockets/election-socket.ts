/**
 * The raw sockets with which this host takes part in keepalived's election (VRRP). The kernel adds
 * the IP header and finds the recipient's MAC. If keepalived also runs on this host, it ignores
 * these messages, because they come from its own address.
 */
import { OperatingError } from '../../base/errors.ts';
import { inSubnet, ipFamily } from '../../base/ip.ts';
import {
  IPPROTO_IP,
  IPPROTO_IPV6,
  IPV6_MULTICAST_HOPS,
  IPV6_MULTICAST_LOOP,
} from '../constants.ts';
import {
  bind,
  check,
  closeFd,
  interfaceIndex,
  KernelError,
  lastErrno,
  sendTo,
  setSocketOption,
  socket,
} from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { AF_INET, AF_INET6, socketAddress } from './socket-address.ts';

/** SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC */
const RAW = 3 | 0x800 | 0x80000;
const IPPROTO_VRRP = 112;
const IP_TTL = 2;
const IP_MULTICAST_IF = 32;
const IP_MULTICAST_TTL = 33;
const IPV6_UNICAST_HOPS = 16;
const IPV6_MULTICAST_IF = 17;
const IP_MULTICAST_LOOP = 34;
/**
 * The TTL must be 255. VRRP receivers drop packets with a lower one, because a router has forwarded
 * those.
 */
const HOPS = u32(255);

interface Election {
  readonly interface: string;
  readonly source: string | null;
  readonly addresses: readonly string[];
  /**
   * The addresses of the other hosts in the election, if it uses unicast. The list is empty if it
   * uses multicast.
   */
  readonly peers: readonly string[];
}

/** Sends VRRP packets. */
export interface ElectionSocket {
  /** The address of this host that packets come from. */
  readonly source: string;
  /** Returns the reason for a failure, or null. */
  send(to: string, message: Uint8Array): string | null;
  close(): void;
}

/** @throws OperatingError `interface-missing`, `no-own-address`, `kernel-refused` */
export function openElectionSocket(election: Election): ElectionSocket {
  const { interface: link, addresses, peers } = election;
  const index = interfaceIndex(link);
  if (index === 0) {
    throw new OperatingError({
      code: 'interface-missing',
      message: `interface ${link} of the old tool does not exist`,
    });
  }
  const isSix = ipFamily(peers[0] ?? addresses[0] ?? '') === 6;
  const source = election.source ?? ownAddress(index, isSix, addresses);
  if (source === null) {
    throw new OperatingError({
      code: 'no-own-address',
      message: `this host has no source address on ${link}`,
    });
  }
  const fd = check(socket(isSix ? AF_INET6 : AF_INET, RAW, IPPROTO_VRRP), 'open a raw socket');
  const options: readonly (readonly [level: number, option: number, value: Uint8Array])[] = isSix
    ? [
        [IPPROTO_IPV6, IPV6_UNICAST_HOPS, HOPS],
        [IPPROTO_IPV6, IPV6_MULTICAST_HOPS, HOPS],
        [IPPROTO_IPV6, IPV6_MULTICAST_IF, u32(index)],
        [IPPROTO_IPV6, IPV6_MULTICAST_LOOP, u32(0)],
      ]
    : [
        [IPPROTO_IP, IP_TTL, HOPS],
        [IPPROTO_IP, IP_MULTICAST_TTL, HOPS],
        [IPPROTO_IP, IP_MULTICAST_LOOP, u32(0)],
        // struct ip_mreqn: the group, an address, the interface.
        [IPPROTO_IP, IP_MULTICAST_IF, Buffer.concat([new Uint8Array(8), u32(index)])],
      ];
  try {
    for (const [level, option, value] of options) {
      check(setSocketOption(fd, level, option, value, value.length), 'set up a raw socket');
    }
    const from = onLink(source, index);
    check(bind(fd, from, from.length), `bind to ${source}`);
  } catch (error) {
    closeFd(fd);
    throw error;
  }
  return {
    source,
    send(to, message) {
      const target = onLink(to, index);
      const sent = sendTo(fd, message, message.length, 0, target, target.length);
      return sent === message.length ? null : new KernelError(`send to ${to}`, lastErrno()).message;
    },
    close: () => void closeFd(fd),
  };
}

/** struct sockaddr_in6 ends with the scope ID, which a link-local address requires. */
function onLink(address: string, index: number): Uint8Array {
  const bytes = socketAddress(address, 0);
  if (bytes.length === 28) new DataView(bytes.buffer).setUint32(24, index, true);
  return bytes;
}

/**
 * The source address that keepalived would use on this interface: the first address for IPv4, and
 * the link-local address for IPv6.
 */
function ownAddress(index: number, isSix: boolean, vips: readonly string[]): string | null {
  using netlink = new NetlinkSocket(NETLINK_ROUTE);
  const own = listAddresses(netlink).filter(
    (row) => row.index === index && !vips.includes(row.address),
  );
  const usable = own.filter(
    ({ address }) => address.includes(':') === isSix && (!isSix || inSubnet(address, 'fe80::', 10)),
  );
  return usable[0]?.address ?? null;
}
