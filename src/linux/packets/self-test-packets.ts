/**
 * Encodes and decodes the self-tests' TCP segments, and encodes their UDP datagram. Pure; decoding
 * never throws.
 */

import { formatIp, ipBytes, parseIp } from '../../base/ip.ts';
import { ipChecksum } from '../../base/ip-checksum.ts';

export const TcpFlag = { fin: 1, syn: 2, rst: 4, ack: 16 } as const;

/**
 * The client and server addresses in the packets of the self-test that checks the link between
 * members. They are reserved for documentation (RFC 5737, RFC 3849), so no real host has them.
 */
export const LINK_TEST_ADDRESSES = {
  4: { client: '203.0.113.252', server: '203.0.113.253' },
  6: { client: '2001:db8:4846::2', server: '2001:db8:4846::3' },
} as const;

export interface Segment {
  readonly from: string;
  readonly to: string;
  readonly fromPort: number;
  readonly toPort: number;
  readonly flags: number;
  readonly sequence: number;
  readonly acknowledges: number;
  /** This field and `window` are used only for encoding. The payload is all zeros. */
  readonly payloadBytes?: number;
  readonly window?: number;
  /** The MSS option of a decoded segment. */
  readonly mss?: number;
}

const ETHERNET_BYTES = 14;
const TCP = 6;
const TCP_BYTES = 20;
const UDP = 17;
const UDP_BYTES = 8;
const IPV4_BYTES = 20;
const IPV6_BYTES = 40;
const HOPS = 64;
/**
 * The default TCP window. The relay's eBPF program adds to the window of a self-test packet, so the
 * value must leave room below the maximum.
 */
const WINDOW = 0x1000;
const TCPOPT = { eol: 0, nop: 1, mss: 2 } as const;
/** RFC 792 and RFC 4443: destination unreachable. */
const ICMP = { 4: { protocol: 1, unreachable: 3 }, 6: { protocol: 58, unreachable: 1 } } as const;

export function encodeSegment(segment: Segment, ttl: number = HOPS): Buffer {
  const from = parseIp(segment.from) ?? new Uint8Array(4);
  const to = parseIp(segment.to) ?? new Uint8Array(4);
  const tcp = Buffer.alloc(TCP_BYTES + (segment.payloadBytes ?? 0));
  tcp.writeUInt16BE(segment.fromPort, 0);
  tcp.writeUInt16BE(segment.toPort, 2);
  tcp.writeUInt32BE(segment.sequence >>> 0, 4);
  tcp.writeUInt32BE(segment.acknowledges >>> 0, 8);
  tcp.writeUInt8((TCP_BYTES / 4) << 4, 12);
  tcp.writeUInt8(segment.flags, 13);
  tcp.writeUInt16BE(segment.window ?? WINDOW, 14);
  const pseudo = Buffer.from([0, TCP, tcp.length >> 8, tcp.length & 0xff]);
  tcp.writeUInt16BE(ipChecksum(from, to, pseudo, tcp.subarray(0, TCP_BYTES)), 16);
  return (from.length === 4 ? ipv4 : ipv6)({ from, to, ttl, protocol: TCP }, tcp);
}

/** An empty datagram with the segment's addresses and ports. */
export function encodeDatagram(segment: Segment): Buffer {
  const [from, to] = [ipBytes(segment.from), ipBytes(segment.to)];
  const udp = Buffer.alloc(UDP_BYTES);
  udp.writeUInt16BE(segment.fromPort, 0);
  udp.writeUInt16BE(segment.toPort, 2);
  udp.writeUInt16BE(UDP_BYTES, 4);
  // In UDP, a checksum of 0 would mean that there is none.
  udp.writeUInt16BE(ipChecksum(from, to, Buffer.of(0, UDP, 0, UDP_BYTES), udp) || 0xffff, 6);
  return (from.length === 4 ? ipv4 : ipv6)({ from, to, ttl: HOPS, protocol: UDP }, udp);
}

/** The segment in an Ethernet frame between these MACs. */
export function encodeFrame(
  segment: Segment,
  macs: { readonly from: string; readonly to: string },
): Buffer {
  const header = Buffer.alloc(ETHERNET_BYTES);
  header.write(`${macs.to}${macs.from}`.replaceAll(':', ''), 'hex');
  header.writeUInt16BE(segment.to.includes(':') ? 0x86dd : 0x0800, 12);
  return Buffer.concat([header, encodeSegment(segment)]);
}

interface IpHeader {
  readonly from: Uint8Array;
  readonly to: Uint8Array;
  readonly ttl: number;
  readonly protocol: number;
}

function ipv4({ from, to, ttl, protocol }: IpHeader, payload: Buffer): Buffer {
  const header = Buffer.alloc(IPV4_BYTES);
  header.writeUInt8(0x45, 0);
  header.writeUInt16BE(IPV4_BYTES + payload.length, 2);
  // Don't Fragment, so no identification is needed.
  header.writeUInt16BE(0x4000, 6);
  header.writeUInt8(ttl, 8);
  header.writeUInt8(protocol, 9);
  header.set(from, 12);
  header.set(to, 16);
  header.writeUInt16BE(ipChecksum(header), 10);
  return Buffer.concat([header, payload]);
}

function ipv6({ from, to, ttl, protocol }: IpHeader, payload: Buffer): Buffer {
  const header = Buffer.alloc(IPV6_BYTES);
  header.writeUInt8(0x60, 0);
  header.writeUInt16BE(payload.length, 4);
  header.writeUInt8(protocol, 6);
  header.writeUInt8(ttl, 7);
  header.set(from, 8);
  header.set(to, 24);
  return Buffer.concat([header, payload]);
}

/** A TCP segment, an ICMP destination-unreachable error, or null for anything else. */
export function decodePacket(packet: Buffer): Segment | 'unreachable' | null {
  const family = (packet[0] ?? 0) >> 4;
  if (family !== 4 && family !== 6) return null;
  const headerBytes = family === 4 ? ((packet[0] ?? 0) & 15) * 4 : IPV6_BYTES;
  const body = packet.subarray(headerBytes);
  const protocol = family === 4 ? packet[9] : packet[6];
  if (protocol === ICMP[family].protocol && body[0] === ICMP[family].unreachable) {
    return 'unreachable';
  }
  if (protocol !== TCP || body.length < TCP_BYTES) return null;
  const [at, size] = family === 4 ? [12, 4] : [8, 16];
  return {
    from: formatIp(packet.subarray(at, at + size)),
    to: formatIp(packet.subarray(at + size, at + 2 * size)),
    fromPort: body.readUInt16BE(0),
    toPort: body.readUInt16BE(2),
    sequence: body.readUInt32BE(4),
    acknowledges: body.readUInt32BE(8),
    flags: body.readUInt8(13),
    ...mssOption(body.subarray(TCP_BYTES, (body.readUInt8(12) >> 4) * 4)),
  };
}

function mssOption(options: Buffer): Pick<Segment, 'mss'> {
  for (let at = 0; at + 4 <= options.length && options[at] !== TCPOPT.eol; ) {
    if (options[at] === TCPOPT.mss) return { mss: options.readUInt16BE(at + 2) };
    at += options[at] === TCPOPT.nop ? 1 : Math.max(2, options.readUInt8(at + 1));
  }
  return {};
}
