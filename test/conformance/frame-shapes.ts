/** Rewrites a frame into the forms in which a network or a driver can deliver it. Pure. */
import { ipChecksum } from '../../src/base/ip-checksum.ts';

const ETHERNET_BYTES = 14;
const MIN_FRAME_BYTES = 60;
const Ethertype = { ipv4: 0x0800, ipv6: 0x86dd } as const;
const Protocol = { hopByHop: 0, tcp: 6, udp: 17, fragment: 44, destination: 60 } as const;
const IP_MF = 0x2000;
const IP_OFFSET = 0x1fff;
/** The shortest first fragment that has a whole TCP header. It splits even a SYN. */
const FIRST_FRAGMENT_BYTES = 24;

let lastFragmentId = 0;

function familyOf(frame: Buffer): 4 | 6 | null {
  const type = frame.readUInt16BE(12);
  if (type === Ethertype.ipv4) return 4;
  return type === Ethertype.ipv6 ? 6 : null;
}

/** Splits an IP frame without options into its Ethernet header, its IP header and the rest. */
function partsOf(frame: Buffer): readonly [ethernet: Buffer, ip: Buffer, payload: Buffer] {
  const end = ETHERNET_BYTES + (familyOf(frame) === 4 ? 20 : 40);
  const ip = Buffer.from(frame.subarray(ETHERNET_BYTES, end));
  return [frame.subarray(0, ETHERNET_BYTES), ip, frame.subarray(end)];
}

/** Joins the parts, and corrects the IP header's lengths and checksum. */
function joined(ethernet: Buffer, ip: Buffer, payload: Buffer): Buffer {
  if (familyOf(ethernet) === 6) {
    ip.writeUInt16BE(payload.length, 4);
  } else {
    ip.writeUInt8(0x40 + ip.length / 4, 0);
    ip.writeUInt16BE(ip.length + payload.length, 2);
    ip.writeUInt16BE(0, 10);
    ip.writeUInt16BE(ipChecksum(ip), 10);
  }
  return Buffer.concat([ethernet, ip, payload]);
}

/** Pads a short frame as Ethernet requires. Most senders pad with zeros, but not all. */
export function padded(frame: Buffer): Buffer {
  return Buffer.concat([frame, Buffer.alloc(Math.max(0, MIN_FRAME_BYTES - frame.length), 0xa5)]);
}

/** Adds options that mean nothing: to the IPv4 header, or in IPv6 extension headers. */
export function withOptions(frame: Buffer): Buffer {
  if (familyOf(frame) === null) return frame;
  const [ethernet, ip, payload] = partsOf(frame);
  if (familyOf(frame) === 4) {
    const noOperations = Buffer.alloc(8, 1);
    return joined(ethernet, Buffer.concat([ip, noOperations]), payload);
  }
  // Multicast listener reports have a hop-by-hop header already, and no packet may have two.
  if (ip[6] === Protocol.hopByHop) return frame;
  const next = ip.readUInt8(6);
  ip.writeUInt8(Protocol.hopByHop, 6);
  // While conntrack is in use, Linux 5.10 and 6.1 drop a reassembled packet that had destination
  // options before its fragment header, also for a plain socket. So a fragment gets none.
  if (next === Protocol.fragment) {
    return joined(ethernet, ip, Buffer.concat([hopByHopBefore(next), payload]));
  }
  // An option of an experimental type (RFC 4727), which a host skips.
  const destination = Buffer.of(next, 1, 0x1e, 12, ...Buffer.alloc(12));
  const headers = [hopByHopBefore(Protocol.destination), destination];
  return joined(ethernet, ip, Buffer.concat([...headers, payload]));
}

/** A hop-by-hop header that holds only padding. */
function hopByHopBefore(nextHeader: number): Buffer {
  return Buffer.of(nextHeader, 0, 1, 4, 0, 0, 0, 0);
}

/**
 * Splits a TCP or UDP packet into up to three fragments, as a VPN gateway might.
 *
 * @param id by default a new one for each packet
 */
export function fragmentsOf(frame: Buffer, id = ++lastFragmentId % 0x1_0000): readonly Buffer[] {
  const family = familyOf(frame);
  if (family === null) return [frame];
  const [ethernet, ip, payload] = partsOf(frame);
  const protocol = ip.readUInt8(family === 4 ? 9 : 6);
  const hasPorts = protocol === Protocol.tcp || protocol === Protocol.udp;
  const isFragment = family === 4 && (ip.readUInt16BE(6) & (IP_MF | IP_OFFSET)) !== 0;
  if (!hasPorts || isFragment || payload.length <= FIRST_FRAGMENT_BYTES) return [frame];

  const starts = [0, FIRST_FRAGMENT_BYTES, 512].filter((start) => start < payload.length);
  return starts.map((start, index) => {
    const data = payload.subarray(start, starts[index + 1]);
    const hasMore = index < starts.length - 1;
    if (family === 4) {
      ip.writeUInt16BE(id, 4);
      ip.writeUInt16BE((hasMore ? IP_MF : 0) + start / 8, 6);
      return joined(ethernet, ip, data);
    }
    const header = Buffer.alloc(8);
    header.writeUInt8(protocol, 0);
    header.writeUInt16BE(start + Number(hasMore), 2);
    header.writeUInt32BE(id, 4);
    ip.writeUInt8(Protocol.fragment, 6);
    return joined(ethernet, ip, Buffer.concat([header, data]));
  });
}
