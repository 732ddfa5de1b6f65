/**
 * The fence as the kernel runs it: one program per direction on every frame of an interface. It
 * asks "is the deadline over, and is this frame for (or from) a VIP?" and drops it only if both
 * hold. Every other frame goes on to whatever other programs there are.
 *
 * Where members relay, connections of the VIP live on all of them: TCP that another member has
 * passed on gets in at any time, and its answers out. So does what routers say about those.
 *
 * One deadline guards all VIPs. An absent deadline counts as passed: the fence fails closed.
 */
import {
  addValue,
  assemble,
  atomicAdd,
  type Buffers,
  call,
  callToFill,
  exit,
  jump,
  jumpIfEqual,
  jumpIfLess,
  jumpIfNot,
  jumpIfSame,
  type Line,
  loadByte,
  loadLong,
  loadMap,
  loadWord,
  mapIpv4,
  move,
  moveValue,
  shiftLeft,
  shiftRight,
  storeLong,
  storeLongValue,
} from './assembler.ts';

export type Direction = 'ingress' | 'egress';

export interface FenceMaps {
  /** Hash: address of 16 bytes (IPv4 as ::ffff:a.b.c.d) → {@link Vip}. */
  readonly vips: number;
  /** Hash: MAC of a member, with two bytes of zeros → u32. */
  readonly members: number;
  /** Array of u64, indexed by {@link Cell}. */
  readonly cells: number;
}

/** Whether members relay connections of a VIP. */
export const Vip = { held: 1, relayed: 2 } as const;

export const Cell = {
  /** CLOCK_MONOTONIC in nanoseconds; frames pass before it. */
  deadline: 0,
  /** Frames dropped so far. */
  drops: 1,
} as const;
export const CELL_COUNT = 2;
export const KEY_BYTES = 16;
export const MEMBER_KEY_BYTES = 8;

/** A MAC as the programs look it up. */
export function macKey(mac: string): Uint8Array {
  const bytes = Buffer.alloc(MEMBER_KEY_BYTES);
  bytes.write(mac.replaceAll(':', ''), 'hex');
  return bytes;
}

/** Helpers of linux/bpf.h. */
const MAP_LOOKUP = 1;
const KTIME_GET_NS = 5;
const SKB_LOAD_BYTES_RELATIVE = 68;
const FROM_MAC_HEADER = 0;
const FROM_NETWORK_HEADER = 1;

/** struct __sk_buff: the field `protocol`, in network order as read by a little-endian machine. */
const SKB_PROTOCOL = 16;
const PROTOCOL_ARP = 0x0608;
const PROTOCOL_IPV4 = 0x0008;
const PROTOCOL_IPV6 = 0xdd86;

/** Verdicts of linux/pkt_cls.h; -1 is "no opinion" for clsact and TCX alike. */
const NEXT = -1;
const DROP = 2;

/** The frame of the program: the key of an IPv4 address, a map's index, what the packet says. */
const KEY = -16;
const INDEX = -24;
const PACKET = -40;
const PACKET_SENDER = PACKET + 8;
const MEMBER = -48;

/** Offsets from the network header: who is asked for or addressed (in), who speaks (out). */
const OFFSETS = {
  ingress: { arp: 24, ipv4: 16, ipv6: 24, neighbourType: 135 },
  egress: { arp: 14, ipv4: 12, ipv6: 8, neighbourType: 136 },
} as const;
const SENDER_MAC = 6;
const ARP_SENDER = 14;
const IPV4_PROTOCOL = 9;
const IPV6_NEXT_HEADER = 6;
const IPPROTO_ICMP = 1;
const IPPROTO_TCP = 6;
const IPPROTO_ICMPV6 = 58;
/** Of a header without options, as routers send it. */
const ICMP_TYPE = 20;
const ICMPV6_TYPE = 40;
const UNREACHABLE = 3;
const TOO_BIG = 2;
const NEIGHBOUR_TARGET = 48;

/** The bytes of the program for one direction, bound to the maps' descriptors. */
export function fenceProgram(direction: Direction, maps: FenceMaps, buffers?: Buffers): Buffer {
  return assemble(fenceLines(direction, maps), buffers);
}

function fenceLines(direction: Direction, maps: FenceMaps): Line[] {
  const at = OFFSETS[direction];
  return [
    // r6 = the packet.
    move(6, 1),
    // First the clock: on the holder, whose frames are many, most of them need no more.
    ...cell(maps, Cell.deadline),
    jumpIfEqual(0, 0, 'shut'),
    loadLong(7, 0, 0),
    jumpIfEqual(7, 0, 'shut'),
    call(KTIME_GET_NS),
    jumpIfLess(0, 7, 'next'),
    'shut',
    loadWord(7, 6, SKB_PROTOCOL),
    jumpIfEqual(7, PROTOCOL_ARP, 'arp'),
    jumpIfEqual(7, PROTOCOL_IPV4, 'ipv4'),
    jumpIfEqual(7, PROTOCOL_IPV6, 'ipv6'),
    jump('next'),
    'arp',
    ...readPacket(at.arp, PACKET, 4),
    ...(direction === 'ingress' ? passOverClaims() : []),
    jump('mapped'),
    'ipv4',
    ...readPacket(at.ipv4, PACKET, 4),
    'mapped',
    loadWord(7, 10, PACKET),
    ...mapIpv4(7),
    storeLongValue(KEY, 0),
    storeLong(KEY + 8, 7),
    ...lookUpVip(maps, KEY),
    jumpIfNot(0, 0, 'a vip'),
    jump('next'),
    'ipv6',
    ...readPacket(at.ipv6, PACKET, 16),
    ...lookUpVip(maps, PACKET),
    jumpIfNot(0, 0, 'a vip'),
    // Not addressed by the VIP itself: it may still be a question for it, or an answer about it.
    ...readPacket(IPV6_NEXT_HEADER, PACKET, 1),
    loadByte(7, 10, PACKET),
    jumpIfNot(7, IPPROTO_ICMPV6, 'next'),
    ...readPacket(ICMPV6_TYPE, PACKET, 1),
    loadByte(7, 10, PACKET),
    jumpIfNot(7, at.neighbourType, 'next'),
    ...readPacket(NEIGHBOUR_TARGET, PACKET, 16),
    ...lookUpVip(maps, PACKET),
    jumpIfEqual(0, 0, 'next'),
    'a vip',
    ...passRelayed(direction, maps),
    ...cell(maps, Cell.drops),
    jumpIfEqual(0, 0, 'uncounted'),
    moveValue(1, 1),
    atomicAdd(0, 0, 1),
    'uncounted',
    moveValue(0, DROP),
    exit(),
    'next',
    moveValue(0, NEXT),
    exit(),
  ];
}

/**
 * A gratuitous ARP asks nothing. It passes, because this host is the holder's client as well: one
 * that missed it would go on sending to the former holder for as long as its cache lasts.
 */
function passOverClaims(): Line[] {
  return [
    ...readPacket(ARP_SENDER, PACKET_SENDER, 4),
    loadWord(7, 10, PACKET_SENDER),
    loadWord(8, 10, PACKET),
    jumpIfSame(7, 8, 'next'),
  ];
}

/** r0 is what is known of the VIP. */
function passRelayed(direction: Direction, maps: FenceMaps): Line[] {
  const isRelayed = (protocolAt: number, error: IcmpError): Line[] => [
    ...readPacket(protocolAt, PACKET, 1),
    loadByte(7, 10, PACKET),
    jumpIfEqual(7, IPPROTO_TCP, 'relayed'),
    ...(direction === 'egress' ? [jump('mute')] : [...unlessTooBig(error), jump('relayed')]),
  ];
  return [
    loadWord(7, 0, 0),
    jumpIfNot(7, Vip.relayed, 'mute'),
    loadWord(7, 6, SKB_PROTOCOL),
    jumpIfEqual(7, PROTOCOL_ARP, 'mute'),
    jumpIfEqual(7, PROTOCOL_IPV6, 'relayed ipv6'),
    ...isRelayed(IPV4_PROTOCOL, { protocol: IPPROTO_ICMP, at: ICMP_TYPE, type: UNREACHABLE }),
    'relayed ipv6',
    ...isRelayed(IPV6_NEXT_HEADER, { protocol: IPPROTO_ICMPV6, at: ICMPV6_TYPE, type: TOO_BIG }),
    'relayed',
    ...(direction === 'egress' ? [jump('next')] : unlessFromMember(maps)),
    'mute',
  ];
}

interface IcmpError {
  readonly protocol: number;
  /** Where its type is in the packet. */
  readonly at: number;
  readonly type: number;
}

/** What a router says of a packet that was too big for it has to reach whoever has sent that. */
function unlessTooBig({ protocol, at, type }: IcmpError): Line[] {
  return [
    jumpIfNot(7, protocol, 'mute'),
    ...readPacket(at, PACKET, 1),
    loadByte(7, 10, PACKET),
    jumpIfNot(7, type, 'mute'),
  ];
}

function unlessFromMember(maps: FenceMaps): Line[] {
  return [
    ...readPacket(SENDER_MAC, PACKET, 8, FROM_MAC_HEADER),
    loadLong(7, 10, PACKET),
    // What comes after the MAC is the frame's type.
    shiftLeft(7, 16),
    shiftRight(7, 16),
    storeLong(MEMBER, 7),
    loadMap(1, maps.members),
    move(2, 10),
    addValue(2, MEMBER),
    call(MAP_LOOKUP),
    jumpIfNot(0, 0, 'next'),
  ];
}

/** Copies packet bytes to the frame, or goes to `next` where the packet is too short for them. */
function readPacket(
  offset: number,
  to: number,
  length: number,
  start = FROM_NETWORK_HEADER,
): Line[] {
  return [
    move(1, 6),
    moveValue(2, offset),
    moveValue(5, start),
    ...callToFill(SKB_LOAD_BYTES_RELATIVE, to, length),
    jumpIfNot(0, 0, 'next'),
  ];
}

/** r0 = the entry of the address at this place of the frame, or 0. */
function lookUpVip(maps: FenceMaps, key: number): Line[] {
  return [loadMap(1, maps.vips), move(2, 10), addValue(2, key), call(MAP_LOOKUP)];
}

/** r0 = the address of a cell, or 0. */
function cell(maps: FenceMaps, index: number): Line[] {
  return [
    storeLongValue(INDEX, index),
    loadMap(1, maps.cells),
    move(2, 10),
    addValue(2, INDEX),
    call(MAP_LOOKUP),
  ];
}
