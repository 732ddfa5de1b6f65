/**
 * Finds the BGP router at the other end of an *unnumbered* link, which has only IPv6 link-local
 * addresses. The router's address is learned from its router advertisements (RFC 4861). This host
 * sends advertisements too, because the router learns this host's address in the same way, and
 * refuses a BGP session until it has.
 */
import { OperatingError } from '../../base/errors.ts';
import { formatIp, isLinkLocal6 } from '../../base/ip.ts';
import { IPPROTO_IPV6, IPV6_MULTICAST_HOPS, IPV6_MULTICAST_LOOP } from '../constants.ts';
import { check, receiveFrom, sendTo, setSocketOption } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { linkIndex, MAX_TTL, scopedAddress, withRoutingSocket } from './routing-socket.ts';

const IPPROTO_ICMPV6 = 58;
const ICMP6_FILTER = 1;
const ROUTER_SOLICITATION = 133;
const ROUTER_ADVERTISEMENT = 134;
const ADVERTISEMENT_BYTES = 16;
const MAX_READS_PER_CALL = 1_024;

/**
 * This host's router advertisement. All fields but the type are zero, including the router
 * lifetime, so it offers no default route.
 */
const advertisement = Buffer.alloc(ADVERTISEMENT_BYTES).fill(ROUTER_ADVERTISEMENT, 0, 1);
const solicitation = Buffer.alloc(8).fill(ROUTER_SOLICITATION, 0, 1);

export class RouterDiscovery {
  #fd: number | null = null;
  /** The sender of the latest advertisement, by interface index. */
  readonly #routers = new Map<number, string>();

  /**
   * Looks for the router on the named interface. Each call sends this host's advertisement and a
   * router solicitation. It does not wait for the router's answer, which a later call reads.
   *
   * @returns the router's address with its interface, as in `fe80::1%eth1`
   * @throws if no router has advertised itself yet
   */
  find(name: string): string {
    const index = linkIndex(name);
    this.#fd ??= open();
    this.#read(this.#fd);
    send(this.#fd, advertisement, `ff02::1%${name}`);
    send(this.#fd, solicitation, `ff02::2%${name}`);
    const router = this.#routers.get(index);
    if (router !== undefined) return `${router}%${name}`;
    throw new OperatingError({
      code: 'no-route',
      message: `no IPv6 router advertisement has arrived on ${name}`,
    });
  }

  #read(fd: number): void {
    const [packet, from] = [Buffer.alloc(ADVERTISEMENT_BYTES), Buffer.alloc(28)];
    for (let count = 0; count < MAX_READS_PER_CALL; count++) {
      const length = receiveFrom(fd, packet, packet.length, 0, from, Uint32Array.of(from.length));
      if (length < 0) return;
      const source = formatIp(from.subarray(8, 24));
      const isAdvertisement = length === ADVERTISEMENT_BYTES && packet[0] === ROUTER_ADVERTISEMENT;
      if (isAdvertisement && isLinkLocal6(source)) this.#routers.set(from.readUInt32LE(24), source);
    }
  }
}

function open(): number {
  return withRoutingSocket('::', 'icmp6', (fd) => {
    // struct icmp6_filter: a set bit blocks its type.
    const filter = Buffer.alloc(32, 0xff);
    filter[ROUTER_ADVERTISEMENT >> 3] = ~(1 << (ROUTER_ADVERTISEMENT & 7));
    const options = [
      [IPPROTO_ICMPV6, ICMP6_FILTER, filter],
      [IPPROTO_IPV6, IPV6_MULTICAST_HOPS, u32(MAX_TTL)],
      [IPPROTO_IPV6, IPV6_MULTICAST_LOOP, u32(0)],
    ] as const;
    for (const [level, name, value] of options) {
      check(setSocketOption(fd, level, name, value, value.length), 'set up router discovery');
    }
    return fd;
  });
}

/**
 * Sends an ICMPv6 message, to which the kernel adds the checksum. A failure is ignored, because the
 * next attempt to connect to the router sends the message again.
 */
function send(fd: number, packet: Buffer, group: string): void {
  const target = scopedAddress(group, 0);
  sendTo(fd, packet, packet.length, 0, target, target.length);
}
