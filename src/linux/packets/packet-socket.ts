/**
 * Packet sockets (packet(7)) on one interface. The kernel runs their filter, so irrelevant frames
 * do not wake this process.
 */

import { close } from 'node:fs';
import { formatIp, type IpFamily } from '../../base/ip.ts';
import { SO_ATTACH_FILTER, SOL_SOCKET } from '../constants.ts';
import {
  addressOf,
  bind,
  check,
  Errno,
  KernelError,
  lastErrno,
  receiveFrom,
  sendTo,
  setSocketOption,
  socket,
} from '../libc.ts';

const AF_PACKET = 17;
/** SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC */
const SOCKET_TYPE = 3 | 0x800 | 0x80000;
/** struct sockaddr_ll */
const ADDRESS_BYTES = 20;
const PACKET_OTHERHOST = 3;
const PACKET_OUTGOING = 4;
export const ETH_P_ALL = 3;
export const SOL_PACKET = 263;
const PACKET_IGNORE_OUTGOING = 23;
/** ARP and NDP messages are short. Longer frames are truncated. */
export const FRAME_BYTES = 256;
/** Frames read per poll, so that a flooded link cannot block the event loop. */
const FRAMES_PER_POLL = 256;

/** Bounds the loop that empties a socket. Its buffer holds fewer frames than this. */
const WAITING_FRAMES_MAX = 4_096;

export const Ethertype = { ipv4: 0x0800, arp: 0x0806, ipv6: 0x86dd } as const;

/** Classic BPF (linux/filter.h): code, jump if true, jump if false, operand. */
export type FilterStep = readonly [code: number, ifTrue: number, ifFalse: number, operand: number];

/**
 * The special offsets from which a filter loads a frame's metadata, such as its interface, instead
 * of its bytes (SKF_AD_* in linux/filter.h).
 */
const SKF_AD_OFF = 2 ** 32 - 0x1000;
const Ancillary = {
  packetType: SKF_AD_OFF + 4,
  interfaceIndex: SKF_AD_OFF + 8,
  vlanTag: SKF_AD_OFF + 44,
  hasVlanTag: SKF_AD_OFF + 48,
} as const;
const VLAN_VID_MASK = 0x0fff;

/**
 * Filter steps that drop a frame with a VLAN ID. A frame whose VLAN tag has the ID 0 passes,
 * because such a tag only sets a priority.
 */
export const WITHOUT_VLAN_ID: readonly FilterStep[] = [
  [0x20, 0, 0, Ancillary.hasVlanTag],
  [0x15, 3, 0, 0],
  [0x20, 0, 0, Ancillary.vlanTag],
  [0x45, 0, 1, VLAN_VID_MASK],
  [0x06, 0, 0, 0],
];

/**
 * The start of a filter that drops what arrives from outside the network of interface `index`.
 *
 * On a trunk port, a socket also receives the frames of other VLANs, where the same address may
 * belong to an unrelated host. The kernel has taken the tag out of the frame's bytes, and leaves
 * one of three signs:
 *
 * - A socket for all protocols still sees the tag as ancillary data.
 * - If the host has an interface for that VLAN, the frame has that interface's index.
 * - If it has none, the frame is marked as PACKET_OTHERHOST.
 *
 * Frames that this host sends pass on any interface, unless they have a VLAN ID.
 */
export function fromOwnNetwork(index: number): readonly FilterStep[] {
  return [
    ...WITHOUT_VLAN_ID,
    [0x20, 0, 0, Ancillary.packetType],
    [0x15, 4, 0, PACKET_OUTGOING],
    [0x15, 2, 0, PACKET_OTHERHOST],
    [0x20, 0, 0, Ancillary.interfaceIndex],
    [0x15, 1, 0, index],
    [0x06, 0, 0, 0],
  ];
}

/** Opens a packet socket that receives nothing yet. */
export function openPacketSocket(): number {
  return check(socket(AF_PACKET, SOCKET_TYPE, 0), 'open a packet socket');
}

/** Receives the frames of `ethertype` on interface `index` that pass `filter`. */
export function listenOn(
  fd: number,
  index: number,
  ethertype: number,
  filter: readonly FilterStep[],
): void {
  // Attach the filter first, or the bound socket would receive everything.
  if (filter.length > 0) attachFilter(fd, filter);
  const at = packetAddress(index, ethertype);
  check(bind(fd, at, at.length), `listen on interface ${index}`);
}

/** Receives the frames that pass `filter` on any interface, ahead of tc and netfilter. */
export function listenOnAll(fd: number, filter: readonly FilterStep[]): void {
  // Ignore outgoing packets. Otherwise the kernel would clone every packet that the host sends,
  // just to run this socket's filter on it.
  const on = Buffer.from(Uint32Array.of(1).buffer);
  check(
    setSocketOption(fd, SOL_PACKET, PACKET_IGNORE_OUTGOING, on, on.length),
    'configure a packet socket',
  );
  listenOn(fd, 0, ETH_P_ALL, filter);
}

/** Sends an Ethernet frame on interface `index`. Returns the reason for a failure, or null. */
export function sendFrame(fd: number, index: number, frame: Uint8Array): string | null {
  const to = packetAddress(index, ((frame[12] ?? 0) << 8) | (frame[13] ?? 0));
  to.writeUInt8(6, 11);
  to.set(frame.subarray(0, 6), 12);
  if (sendTo(fd, frame, frame.length, 0, to, to.length) === frame.length) return null;
  return new KernelError(`send on interface ${index}`, lastErrno()).message;
}

/** Buffers that all sockets share, so that a poll allocates no memory. Most polls find nothing. */
const scratch = {
  buffer: Buffer.alloc(FRAME_BYTES),
  from: Buffer.alloc(ADDRESS_BYTES),
  fromLength: new Uint32Array(1),
  to: Buffer.alloc(ADDRESS_BYTES),
};

/**
 * Yields the socket's pending frames. They all use one shared buffer, so a frame is valid only
 * until the next read from any socket.
 */
export function* received(fd: number, withOutgoing = false): Generator<Uint8Array> {
  const { buffer, from, fromLength } = scratch;
  for (let frames = 0; frames < FRAMES_PER_POLL; frames++) {
    fromLength[0] = from.length;
    const length = receiveFrom(fd, buffer, buffer.length, 0, from, fromLength);
    // The queue is empty, or the interface is gone.
    if (length < 0) return;
    if (withOutgoing || from.readUInt8(10) !== PACKET_OUTGOING) yield buffer.subarray(0, length);
  }
}

export interface Arrival {
  readonly frame: Uint8Array;
  readonly interfaceIndex: number;
}

/** As {@link received}, for a socket that listens on all interfaces. */
export function* arrivals(fd: number): Generator<Arrival> {
  for (const frame of received(fd)) yield { frame, interfaceIndex: scratch.from.readInt32LE(4) };
}

/** Offsets of the claimed address in a frame. */
export const ARP_SENDER = 28;
export const NA_TARGET = 62;

/** The sender of an ARP frame, or the target of a neighbor advertisement. */
export function claimedAddress(family: IpFamily, frame: Uint8Array): string {
  const [from, bytes] = family === 4 ? [ARP_SENDER, 4] : [NA_TARGET, 16];
  return formatIp(frame.subarray(from, from + bytes));
}

/** Discards the pending frames of a socket whose filter drops everything. */
export function forget(fd: number): void {
  const buffer = Buffer.alloc(FRAME_BYTES);
  const from = Buffer.alloc(ADDRESS_BYTES);
  for (let frames = 0; frames < WAITING_FRAMES_MAX; frames++) {
    const length = receiveFrom(fd, buffer, buffer.length, 0, from, Uint32Array.of(from.length));
    // Only EAGAIN means that the queue is empty. Another error reports a link event once, and
    // frames may still follow it.
    if (length < 0 && lastErrno() === Errno.EAGAIN) return;
  }
}

/**
 * Closes the socket in another thread. The kernel makes close(2) on a packet socket wait 5 to 20 ms
 * for an RCU grace period (packet_release, synchronize_net), which would block the event loop.
 */
export function closePacketSocket(fd: number): void {
  close(fd, () => undefined);
}

/**
 * Encodes a struct sockaddr_ll: family, protocol (network order), index, type, packet type, MAC.
 * The next call overwrites the returned buffer.
 */
function packetAddress(index: number, ethertype: number): Buffer {
  const address = scratch.to.fill(0);
  address.writeUInt16LE(AF_PACKET, 0);
  address.writeUInt16BE(ethertype, 2);
  address.writeInt32LE(index, 4);
  return address;
}

/** Attaches a filter, which applies from the next frame on. */
export function attachFilter(fd: number, steps: readonly FilterStep[]): void {
  const program = Buffer.alloc(steps.length * 8);
  for (const [at, [code, ifTrue, ifFalse, operand]] of steps.entries()) {
    program.writeUInt16LE(code, at * 8);
    program.writeUInt8(ifTrue, at * 8 + 2);
    program.writeUInt8(ifFalse, at * 8 + 3);
    program.writeUInt32LE(operand, at * 8 + 4);
  }
  check(setFilter(fd, program, steps.length), 'filter a packet socket');
}

/** struct sock_fprog: a length and a pointer. */
function setFilter(fd: number, program: Buffer, steps: number): number {
  const header = Buffer.alloc(16);
  header.writeUInt16LE(steps, 0);
  header.writeBigUInt64LE(addressOf(program), 8);
  const result = setSocketOption(fd, SOL_SOCKET, SO_ATTACH_FILTER, header, header.length);
  // `header` holds only a raw pointer to `program`. Using `program` here keeps the garbage
  // collector from freeing it before the system call has returned.
  return program.length > 0 ? result : -1;
}

/** Opens a packet socket for `setUp` to configure, and closes it if that fails. */
export function openConfigured(setUp: (fd: number) => void): number {
  const fd = openPacketSocket();
  try {
    setUp(fd);
    return fd;
  } catch (error) {
    closePacketSocket(fd);
    throw error;
  }
}
