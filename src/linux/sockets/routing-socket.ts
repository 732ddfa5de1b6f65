/** Socket setup that BGP and BFD share. */
import { OperatingError } from '../../base/errors.ts';
import { splitZone } from '../../base/ip.ts';
import { check, closeFd, interfaceIndex, setSocketOption, socket } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, socketAddress } from './socket-address.ts';

/** The type with SOCK_NONBLOCK | SOCK_CLOEXEC, and the protocol */
const socketTypes = { tcp: [0x80801, 0], udp: [0x80802, 0], icmp6: [0x80803, 58] } as const;
/** IPPROTO_IP, IP_TTL, IP_TOS and IPPROTO_IPV6, IPV6_UNICAST_HOPS, IPV6_TCLASS */
const ipv4 = { domain: AF_INET, level: 0, ttl: 2, trafficClass: 1 };
const ipv6 = { domain: AF_INET6, level: 41, ttl: 16, trafficClass: 67 };
const DSCP_CS6 = 0xc0;
/**
 * The highest TTL. Each router lowers a packet's TTL, so a packet that arrives with this value
 * cannot have been forwarded (GTSM, RFC 5082).
 */
export const MAX_TTL = 255;

/** Opens a socket in the family of `address`, and closes it again if `setUp` throws. */
export function withRoutingSocket<T>(
  address: string,
  type: keyof typeof socketTypes,
  setUp: (fd: number) => T,
): T {
  const { domain, level, ttl, trafficClass } = address.includes(':') ? ipv6 : ipv4;
  const [flags, protocol] = socketTypes[type];
  const fd = check(socket(domain, flags, protocol), 'open a socket');
  try {
    check(setSocketOption(fd, level, ttl, u32(MAX_TTL), 4), 'set the TTL');
    setSocketOption(fd, level, trafficClass, u32(DSCP_CS6), 4);
    return setUp(fd);
  } catch (error) {
    closeFd(fd);
    throw error;
  }
}

/** The socket address of an IP address that may have a zone, like `fe80::1%eth1`. */
export function scopedAddress(address: string, port: number): Uint8Array {
  const { ip, zone } = splitZone(address);
  const bytes = socketAddress(ip, port);
  if (zone !== null) bytes.set(u32(linkIndex(zone)), 24);
  return bytes;
}

export function linkIndex(name: string): number {
  const index = interfaceIndex(name);
  if (index !== 0) return index;
  throw new OperatingError({ code: 'no-route', message: `there is no interface ${name}` });
}
