/** Socket setup that BGP and BFD share. */
import { check, closeFd, setSocketOption, socket } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6 } from './socket-address.ts';

/** With SOCK_NONBLOCK | SOCK_CLOEXEC */
const socketTypes = { tcp: 0x80801, udp: 0x80802 } as const;
/** IPPROTO_IP, IP_TTL, IP_TOS and IPPROTO_IPV6, IPV6_UNICAST_HOPS, IPV6_TCLASS */
const ipv4 = { domain: AF_INET, level: 0, ttl: 2, trafficClass: 1 };
const ipv6 = { domain: AF_INET6, level: 41, ttl: 16, trafficClass: 67 };
const DSCP_CS6 = 0xc0;
/** Proves to the receiver that no router forwarded the packet (GTSM, RFC 5082). */
export const maxTtl = 255;

/** Opens a socket in the family of `address`, and closes it again if `setUp` throws. */
export function withRoutingSocket<T>(
  address: string,
  type: keyof typeof socketTypes,
  setUp: (fd: number) => T,
): T {
  const { domain, level, ttl, trafficClass } = address.includes(':') ? ipv6 : ipv4;
  const fd = check(socket(domain, socketTypes[type], 0), 'open a socket');
  try {
    check(setSocketOption(fd, level, ttl, u32(maxTtl), 4), 'set the TTL');
    setSocketOption(fd, level, trafficClass, u32(DSCP_CS6), 4);
    return setUp(fd);
  } catch (error) {
    closeFd(fd);
    throw error;
  }
}
