/** Encodes ICMP echo requests to a chosen MAC address, and recognizes their replies. Pure. */
import { ipBytes } from '../../base/ip.ts';
import { ipChecksum } from '../../base/ip-checksum.ts';
import type { PingTarget } from '../../vip/ports.ts';
import { Ethertype, type FilterStep, FRAME_BYTES } from './packet-socket.ts';

const ETHERNET_BYTES = 14;
const ECHO_BYTES = 8;
/**
 * A value that our echo requests carry in the IPv4 identification or the IPv6 flow label. Our
 * responder, the eBPF program that answers for Service VIPs, repeats the value in its reply, but
 * Linux's own network stack does not. So a reply shows which of those two sent it.
 */
export const ECHO_MARK = 0x4846;
/**
 * The TTL of a request. It is 1, so that a host that does not have the address cannot forward the
 * request to one that does.
 */
export const ECHO_TTL = 1;

/** Offsets are from the start of the frame. */
const layouts = {
  4: { protocolAt: 23, protocol: 1, markAt: 18, icmpAt: 34, request: 8, reply: 0 },
  6: { protocolAt: 20, protocol: 58, markAt: 16, icmpAt: 54, request: 128, reply: 129 },
} as const;

export function echoRequest(from: string, to: PingTarget, id: number, sequence: number): Buffer {
  const addresses = Buffer.concat(
    [to.source, to.destination ?? to.address].map((it) => ipBytes(it)),
  );
  const isIpv6 = to.source.includes(':');
  const { protocolAt, protocol, markAt, icmpAt, request } = layouts[isIpv6 ? 6 : 4];
  const frame = Buffer.alloc(icmpAt + ECHO_BYTES);
  frame.write(`${to.mac}${from}`.replaceAll(':', ''), 'hex');
  frame.writeUInt16BE(isIpv6 ? Ethertype.ipv6 : Ethertype.ipv4, 12);
  const header = isIpv6
    ? [0x60, 0, 0, 0, 0, ECHO_BYTES, 0, ECHO_TTL]
    : [0x45, 0, 0, frame.length - ETHERNET_BYTES, 0, 0, 0, 0, ECHO_TTL];
  frame.set(header, ETHERNET_BYTES);
  frame[protocolAt] = protocol;
  frame.writeUInt16BE(ECHO_MARK, markAt);
  frame.set(addresses, icmpAt - addresses.length);
  frame[icmpAt] = request;
  frame.writeUInt16BE(id, icmpAt + 4);
  frame.writeUInt16BE(sequence, icmpAt + 6);
  const pseudoHeader = isIpv6 ? [addresses, Uint8Array.of(0, ECHO_BYTES, 0, protocol)] : [];
  frame.writeUInt16BE(ipChecksum(...pseudoHeader, frame.subarray(icmpAt)), icmpAt + 2);
  if (!isIpv6) frame.writeUInt16BE(ipChecksum(frame.subarray(ETHERNET_BYTES, icmpAt)), 24);
  return frame;
}

/**
 * A socket filter for the echo replies with this identifier. With `needsResponder`, it accepts only
 * those that carry {@link ECHO_MARK}.
 */
export function echoFilter(isIpv6: boolean, id: number, needsResponder: boolean): FilterStep[] {
  const { protocolAt, protocol, markAt, icmpAt, reply } = layouts[isIpv6 ? 6 : 4];
  const [byte, halfWord] = [0x30, 0x28];
  const expect = (load: number, at: number, value: number): FilterStep[] => [
    [load, 0, 0, at],
    [0x15, 1, 0, value], // if equal, skip the next step
    [0x06, 0, 0, 0], // ignore
  ];
  return [
    ...expect(byte, protocolAt, protocol),
    ...expect(byte, icmpAt, reply),
    ...expect(halfWord, icmpAt + 4, id),
    ...(needsResponder ? expect(halfWord, markAt, ECHO_MARK) : []),
    [0x06, 0, 0, FRAME_BYTES], // accept
  ];
}

/**
 * Finds which of the pinged targets sent this reply. The frame must have passed {@link echoFilter}.
 */
export function echoedTarget(
  isIpv6: boolean,
  frame: Uint8Array,
  targets: readonly PingTarget[],
): PingTarget | undefined {
  const at = layouts[isIpv6 ? 6 : 4].icmpAt + 6;
  const target = targets[((frame[at] ?? 0) << 8) | (frame[at + 1] ?? 0)];
  if (target?.repliesElsewhere) return target;
  const sender = Buffer.from(frame.subarray(6, 12)).toString('hex');
  return target?.mac.replaceAll(':', '') === sender ? target : undefined;
}
