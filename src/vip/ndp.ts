/**
 * Encodes and decodes neighbor solicitations and advertisements (RFC 4861). Decoding never throws.
 * An unsolicited advertisement with the override flag corresponds to a gratuitous ARP, and a
 * solicitation from `::` to an ARP probe (RFC 4862).
 */

import { assert } from '../base/assert.ts';
import { formatIp, ipBytes } from '../base/ip.ts';
import { ipChecksum } from '../base/ip-checksum.ts';
import { formatMac, type InvalidFrame, parseMac } from './arp.ts';

export interface Solicitation {
  readonly kind: 'solicitation';
  readonly source: string;
  readonly target: string;
}

export interface Advertisement {
  readonly kind: 'advertisement';
  readonly source: string;
  readonly target: string;
  readonly override: boolean;
  /** Whether the advertisement is a reply to a solicitation that had a source address. */
  readonly solicited: boolean;
  /** The target's MAC address: from the link-layer address option, or else the frame's source. */
  readonly mac: string;
}

const ETHERNET_BYTES = 14;
const IPV6_BYTES = 40;
const ICMP_AT = ETHERNET_BYTES + IPV6_BYTES;
/** Type, code, checksum, flags, target. */
const MESSAGE_BYTES = 24;
const OPTION_BYTES = 8;
const ETHERTYPE_IPV6 = 0x86dd;
const NEXT_HEADER_ICMPV6 = 58;
/**
 * NDP is sent with this hop limit. A lower one shows that a router has forwarded the packet, which
 * is then invalid (RFC 4861 section 7.1).
 */
const HOP_LIMIT = 255;
const TYPE_SOLICITATION = 135;
const TYPE_ADVERTISEMENT = 136;
const OPTION_SOURCE_MAC = 1;
const OPTION_TARGET_MAC = 2;
const FLAG_OVERRIDE = 0x20;
const FLAG_SOLICITED = 0x40;
const ALL_NODES = 'ff02::1';
const UNSPECIFIED = '::';

/** Announces `address` at `mac` to all nodes, overriding their caches. */
export function unsolicitedAdvertisement(address: string, mac: string): Uint8Array {
  const message = new Uint8Array(MESSAGE_BYTES + OPTION_BYTES);
  message[0] = TYPE_ADVERTISEMENT;
  message[4] = FLAG_OVERRIDE;
  message.set(ipv6Bytes(address), 8);
  message[MESSAGE_BYTES] = OPTION_TARGET_MAC;
  message[MESSAGE_BYTES + 1] = OPTION_BYTES / 8;
  message.set(parseMac(mac), MESSAGE_BYTES + 2);
  return encode({ mac, source: address, destination: ALL_NODES, message });
}

/** Asks who has `address`. The source is `::`, so no host's neighbor cache changes. */
export function neighborProbe(address: string, mac: string): Uint8Array {
  const message = new Uint8Array(MESSAGE_BYTES);
  const target = ipv6Bytes(address);
  message[0] = TYPE_SOLICITATION;
  message.set(target, 8);
  const destination = solicitedNode(target);
  return encode({ mac, source: UNSPECIFIED, destination, message });
}

/** A solicitation for `target` from `source` at `mac` (RFC 4861 section 4.3). */
export function neighborSolicitation(target: string, mac: string, source: string): Uint8Array {
  const message = new Uint8Array(MESSAGE_BYTES + OPTION_BYTES);
  const bytes = ipv6Bytes(target);
  message[0] = TYPE_SOLICITATION;
  message.set(bytes, 8);
  message[MESSAGE_BYTES] = OPTION_SOURCE_MAC;
  message[MESSAGE_BYTES + 1] = OPTION_BYTES / 8;
  message.set(parseMac(mac), MESSAGE_BYTES + 2);
  return encode({ mac, source, destination: solicitedNode(bytes), message });
}

export function decodeNdp(frame: Uint8Array): Solicitation | Advertisement | InvalidFrame {
  if (frame.length < ICMP_AT + MESSAGE_BYTES) return { invalid: 'too short' };
  if (frame[12] !== ETHERTYPE_IPV6 >> 8 || frame[13] !== (ETHERTYPE_IPV6 & 0xff)) {
    return { invalid: 'not IPv6' };
  }
  if (frame[20] !== NEXT_HEADER_ICMPV6) return { invalid: 'not ICMPv6' };
  if (frame[21] !== HOP_LIMIT) return { invalid: 'came from beyond this link' };
  const length = ((frame[18] ?? 0) << 8) | (frame[19] ?? 0);
  if (length < MESSAGE_BYTES || ICMP_AT + length > frame.length) return { invalid: 'truncated' };
  const message = frame.subarray(ICMP_AT, ICMP_AT + length);
  if (checksum(frame.subarray(22, 38), frame.subarray(38, 54), message) !== 0) {
    return { invalid: 'wrong checksum' };
  }
  const source = formatIp(frame.subarray(22, 38));
  const target = formatIp(message.subarray(8, 24));
  if (message[0] === TYPE_SOLICITATION) return { kind: 'solicitation', source, target };
  if (message[0] !== TYPE_ADVERTISEMENT)
    return { invalid: 'neither solicitation nor advertisement' };
  const option = targetMac(message.subarray(MESSAGE_BYTES));
  return {
    kind: 'advertisement',
    source,
    target,
    override: ((message[4] ?? 0) & FLAG_OVERRIDE) !== 0,
    solicited: ((message[4] ?? 0) & FLAG_SOLICITED) !== 0,
    mac: formatMac(option ?? frame.subarray(6, 12)),
  };
}

/**
 * If the frame advertises `address`, returns the advertised MAC address, and else null.
 *
 * @param solicited if true, only a reply to a solicitation counts
 */
export function ndpClaimant(address: string, frame: Uint8Array, solicited = false): string | null {
  const message = decodeNdp(frame);
  if ('invalid' in message || message.kind !== 'advertisement') return null;
  if (message.target !== address || (solicited && !message.solicited)) return null;
  return message.mac;
}

/** The MAC that claims `address` in an unsolicited advertisement, or null. */
export function ndpUnsolicitedClaimant(address: string, frame: Uint8Array): string | null {
  const message = decodeNdp(frame);
  if ('invalid' in message || message.kind !== 'advertisement' || message.solicited) return null;
  return message.target === address ? message.mac : null;
}

interface Outgoing {
  readonly mac: string;
  readonly source: string;
  readonly destination: string;
  /** The ICMPv6 message with a checksum of zero; it is filled in. */
  readonly message: Uint8Array;
}

function encode({ mac, source, destination, message }: Outgoing): Uint8Array {
  const from = ipv6Bytes(source);
  const to = ipv6Bytes(destination);
  const sum = checksum(from, to, message);
  message[2] = sum >> 8;
  message[3] = sum & 0xff;
  const frame = new Uint8Array(ICMP_AT + message.length);
  // Multicast on Ethernet: 33:33 and the address's last four bytes (RFC 2464 section 7).
  frame.set([0x33, 0x33, ...to.subarray(12)], 0);
  frame.set(parseMac(mac), 6);
  frame.set([ETHERTYPE_IPV6 >> 8, ETHERTYPE_IPV6 & 0xff], 12);
  frame.set([0x60, 0, 0, 0, 0, message.length, NEXT_HEADER_ICMPV6, HOP_LIMIT], ETHERNET_BYTES);
  frame.set(from, 22);
  frame.set(to, 38);
  frame.set(message, ICMP_AT);
  return frame;
}

/** The checksum of pseudo-header and message (RFC 4443 section 2.3); 0 for a valid message. */
function checksum(source: Uint8Array, destination: Uint8Array, message: Uint8Array): number {
  const trailer = Uint8Array.of(0, 0, message.length >> 8, message.length & 0xff, 0, 0, 0, 58);
  return ipChecksum(source, destination, trailer, message);
}

/** The target link-layer address among the options, or null. */
function targetMac(options: Uint8Array): Uint8Array | null {
  for (let at = 0; at + OPTION_BYTES <= options.length; ) {
    const units = options[at + 1] ?? 0;
    if (units === 0) return null;
    if (options[at] === OPTION_TARGET_MAC) return options.subarray(at + 2, at + 8);
    at += units * 8;
  }
  return null;
}

/**
 * The multicast group to which solicitations for `target` go: ff02::1:ff00:0/104, followed by the
 * target's last three bytes (RFC 4291 section 2.7.1).
 */
function solicitedNode(target: Uint8Array): string {
  const bytes = ipv6Bytes('ff02::1:ff00:0');
  bytes.set(target.subarray(13), 13);
  return formatIp(bytes);
}

function ipv6Bytes(address: string): Uint8Array {
  const bytes = ipBytes(address);
  assert(bytes.length === 16, `${address} is not IPv6`);
  return bytes;
}
