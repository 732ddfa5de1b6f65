/**
 * Encodes and decodes ARP for IPv4 over Ethernet (RFC 826, RFC 5227). Decoding never throws: it
 * returns the reason why a frame is invalid.
 *
 * A gratuitous ARP has the VIP as sender and target. It is sent as a request and as a reply,
 * because some stacks learn from only one of them.
 */
import { assert } from '../base/assert.ts';
import { formatIp, ipBytes } from '../base/ip.ts';

export interface ArpPacket {
  readonly operation: 'request' | 'reply';
  readonly senderMac: string;
  readonly senderAddress: string;
  readonly targetMac: string;
  readonly targetAddress: string;
}

export interface InvalidFrame {
  readonly invalid: string;
}

const BROADCAST_MAC = 'ff:ff:ff:ff:ff:ff';
const NO_MAC = '00:00:00:00:00:00';
const NO_ADDRESS = '0.0.0.0';

const ETHERNET_BYTES = 14;
const ARP_BYTES = 28;
const ETHERTYPE_ARP = 0x0806;
/** Hardware type Ethernet, protocol type IPv4, and their address lengths. */
const ARP_FOR_IPV4 = Uint8Array.of(0, 1, 8, 0, 6, 4);
const OPERATIONS = { request: 1, reply: 2 } as const;

/** A broadcast Ethernet frame from the packet's sender. */
export function encodeArp(packet: ArpPacket): Uint8Array {
  const frame = new Uint8Array(ETHERNET_BYTES + ARP_BYTES);
  frame.set(parseMac(BROADCAST_MAC), 0);
  frame.set(parseMac(packet.senderMac), 6);
  frame.set([ETHERTYPE_ARP >> 8, ETHERTYPE_ARP & 0xff], 12);
  frame.set(ARP_FOR_IPV4, 14);
  frame[21] = OPERATIONS[packet.operation];
  frame.set(parseMac(packet.senderMac), 22);
  frame.set(ipv4Bytes(packet.senderAddress), 28);
  frame.set(parseMac(packet.targetMac), 32);
  frame.set(ipv4Bytes(packet.targetAddress), 38);
  return frame;
}

export function decodeArp(frame: Uint8Array): ArpPacket | InvalidFrame {
  if (frame.length < ETHERNET_BYTES + ARP_BYTES) return { invalid: 'too short' };
  if (frame[12] !== ETHERTYPE_ARP >> 8 || frame[13] !== (ETHERTYPE_ARP & 0xff)) {
    return { invalid: 'not ARP' };
  }
  if (ARP_FOR_IPV4.some((byte, index) => frame[14 + index] !== byte)) {
    return { invalid: 'not ARP for IPv4 over Ethernet' };
  }
  const operation = frame[20] === 0 ? frame[21] : undefined;
  if (operation !== OPERATIONS.request && operation !== OPERATIONS.reply) {
    return { invalid: 'neither request nor reply' };
  }
  return {
    operation: operation === OPERATIONS.request ? 'request' : 'reply',
    senderMac: formatMac(frame.subarray(22, 28)),
    senderAddress: formatIp(frame.subarray(28, 32)),
    targetMac: formatMac(frame.subarray(32, 38)),
    targetAddress: formatIp(frame.subarray(38, 42)),
  };
}

/** The request and the reply that announce `address` at `mac`. */
export function gratuitousArp(address: string, mac: string): readonly Uint8Array[] {
  const claim = { senderMac: mac, senderAddress: address, targetAddress: address };
  return [
    encodeArp({ operation: 'request', targetMac: NO_MAC, ...claim }),
    encodeArp({ operation: 'reply', targetMac: BROADCAST_MAC, ...claim }),
  ];
}

/** An ARP request for `target`, with `source` as sender. */
export function arpRequest(target: string, mac: string, source: string): Uint8Array {
  return encodeArp({
    operation: 'request',
    senderMac: mac,
    senderAddress: source,
    targetMac: NO_MAC,
    targetAddress: target,
  });
}

/** Asks who has `address` (RFC 5227). The sender is 0.0.0.0, so no host's ARP cache changes. */
export function arpProbe(address: string, mac: string): Uint8Array {
  return arpRequest(address, mac, NO_ADDRESS);
}

/**
 * If the frame says that some host has `address`, returns that host's MAC address, and else null.
 *
 * @param asker if given, only an ARP reply to this IP address counts
 */
export function arpClaimant(address: string, frame: Uint8Array, asker?: string): string | null {
  const packet = decodeArp(frame);
  if ('invalid' in packet || packet.senderAddress !== address) return null;
  const counts =
    asker === undefined || (packet.operation === 'reply' && packet.targetAddress === asker);
  return counts ? packet.senderMac : null;
}

/**
 * If the frame says that some host has `address`, returns that host's MAC address, and else null.
 * Unlike {@link arpClaimant}, this ignores a reply to an ARP probe, because the code that sent the
 * probe handles its replies.
 */
export function arpUnsolicitedClaimant(address: string, frame: Uint8Array): string | null {
  const packet = decodeArp(frame);
  if ('invalid' in packet || packet.senderAddress !== address) return null;
  const answersProbe = packet.operation === 'reply' && packet.targetAddress === NO_ADDRESS;
  return answersProbe ? null : packet.senderMac;
}

/** `aa:bb:cc:dd:ee:ff` as six bytes. */
export function parseMac(text: string): Uint8Array {
  assert(/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/.test(text), `${text} is no MAC address`);
  return Uint8Array.from(text.split(':'), (part) => Number.parseInt(part, 16));
}

export function formatMac(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(':');
}

function ipv4Bytes(address: string): Uint8Array {
  const bytes = ipBytes(address);
  assert(bytes.length === 4, `${address} is not IPv4`);
  return bytes;
}
