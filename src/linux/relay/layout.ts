/** The byte layout of the relay's map entries, as declared in maps.h. Pure. */

import { assert, defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { formatIp, ipBytes, ipFamily, mappedBytes } from '../../base/ip.ts';
import { parseSubnet } from '../../base/subnet.ts';
import type { Endpoint } from '../netlink/conntrack.ts';
import { AF_INET, AF_INET6 } from '../netlink/rtnetlink.ts';

export const SLOTS = 1_024;
export const ORDER_LENGTH = 8;
const NO_MEMBER = 0xff;

/** The size of each struct in bytes. */
export const SizeOf = {
  frontendKey: 24,
  frontend: 72,
  sender: 8,
  exception: 16,
  flowKey: 48,
  sourceKey: 48,
  flow: 12,
  backendKey: 32,
  handshakeCounters: 16,
  handshake: 32,
  clientKey: 48,
  nextHop: 20,
  probe: 36,
  scratch: 256,
} as const;

/** enum frontend_flag */
export const FrontendFlag = {
  sourceHash: 1,
  preferLocal: 2,
  active: 4,
  mixed: 8,
  restricted: 16,
} as const;

/** struct frontend. Members are identified by the numbers that relay.ts assigns to them. */
export interface FrontendEntry {
  readonly firstSlot: number;
  readonly flags: number;
  readonly accepting: readonly number[];
  readonly reserve: readonly number[];
  readonly alive: readonly number[];
  readonly local: (Endpoint & { readonly member: number; readonly former: string | null }) | null;
  readonly generation: number;
  /**
   * When the order in which members are offered packets changes, a packet that is under way may
   * miss the member that serves its connection. Such packets are expected until this time, on
   * CLOCK_MONOTONIC.
   */
  readonly reorderedUntil: Millis;
}

export function encodeFrontend(entry: FrontendEntry): Buffer {
  const { local } = entry;
  const value = Buffer.alloc(SizeOf.frontend);
  value.writeUInt32LE(entry.firstSlot, 0);
  value.writeUInt32LE(entry.flags, 4);
  value.writeUInt32LE(bitMask(entry.accepting), 8);
  value.writeUInt32LE(bitMask(entry.alive), 12);
  value.writeUInt32LE(local?.member ?? NO_MEMBER, 16);
  value.writeUInt16BE(local?.port ?? 0, 20);
  value.set(mappedBytes(local?.address ?? '::'), 24);
  value.set(mappedBytes(local?.former ?? '::'), 40);
  value.writeUInt32LE(entry.generation, 56);
  value.writeUInt32LE(bitMask(entry.reserve), 60);
  value.writeBigUInt64LE(BigInt(Math.ceil(entry.reorderedUntil)) * 1_000_000n, 64);
  return value;
}

/** struct sender */
export function encodeSender(isCurrent: boolean, numbers: readonly number[]): Buffer {
  const value = Buffer.alloc(SizeOf.sender);
  value.writeUInt32LE(Number(isCurrent), 0);
  value.writeUInt32LE(bitMask(numbers), 4);
  return value;
}

/** A struct exception of the kind NOT_RELAYED. */
export function encodeNotRelayed(generation: number): Buffer {
  const value = Buffer.alloc(SizeOf.exception);
  value.writeUInt32LE(generation, 0);
  return value;
}

function bitMask(members: readonly number[]): number {
  return members.reduce((mask, member) => mask | (1 << member), 0) >>> 0;
}

/**
 * Encodes, for each hash slot, the order in which members are offered a packet.
 *
 * @param orders for each slot, positions in the frontend's list of members
 * @param numbers the member number for each of those positions
 */
export function encodeOrders(
  orders: readonly (readonly number[])[],
  numbers: readonly number[],
): Buffer {
  const bytes = Buffer.alloc(SLOTS * ORDER_LENGTH, NO_MEMBER);
  for (const [slot, order] of orders.entries()) {
    assert(order.length <= ORDER_LENGTH, 'too many members in an order');
    for (const [rank, position] of order.entries()) {
      bytes[slot * ORDER_LENGTH + rank] = defined(numbers[position], 'a member of the order');
    }
  }
  return bytes;
}

/** struct frontend_key, which is also the layout of the client in struct flow_key. */
export function endpointKey({ address, port }: Endpoint): Buffer {
  const key = Buffer.alloc(SizeOf.frontendKey);
  key.set(mappedBytes(address));
  key.writeUInt16BE(port, 16);
  return key;
}

export function flowKey(frontend: Endpoint, client: Endpoint): Buffer {
  return Buffer.concat([endpointKey(frontend), endpointKey(client)]);
}

/** struct source_key */
export function sourceKey(frontend: Endpoint, subnet: string): Buffer {
  const { network, prefixLength } = defined(parseSubnet(subnet), `subnet ${subnet}`);
  const key = Buffer.alloc(SizeOf.sourceKey);
  key.writeUInt32LE(8 * (SizeOf.sourceKey - 4 - network.length) + prefixLength);
  key.set(endpointKey(frontend), 8);
  key.set(mappedBytes(formatIp(network)), 8 + SizeOf.frontendKey);
  return key;
}

export function backendKey(frontend: Endpoint, member: number): Buffer {
  const key = Buffer.concat([endpointKey(frontend)], SizeOf.backendKey);
  key.writeUInt32LE(member, SizeOf.frontendKey);
  return key;
}

/**
 * A struct flow in the state FLOW_ADOPTED: the map value for an existing connection that the agent
 * has found in conntrack and entered itself.
 */
export const ADOPTED_FLOW: Uint8Array = new Uint8Array(SizeOf.flow);

/** Offsets in struct handshake. */
export const HandshakeField = { firstSynNs: 0, lastSynNs: 8, member: 20, syns: 24 } as const;

/** struct bpf_redir_neigh */
export function encodeNextHop(address: string): Buffer {
  const nextHop = Buffer.alloc(SizeOf.nextHop);
  nextHop.writeUInt32LE(ipFamily(address) === 4 ? AF_INET : AF_INET6);
  nextHop.set(ipBytes(address), 4);
  return nextHop;
}

export interface ProbeCounts {
  /**
   * How often this host's eBPF program has forwarded the self-test's packet to the member as a SYN.
   */
  readonly forwarded: number;
  /** How often the member has returned that SYN instead of accepting it. */
  readonly declined: number;
}

export function encodeProbe(member: string, sequence: number, acknowledges: number): Buffer {
  const probe = Buffer.alloc(SizeOf.probe);
  probe.writeUInt32LE(sequence, 0);
  probe.writeUInt32LE(acknowledges, 4);
  probe.set(encodeNextHop(member), 16);
  return probe;
}

export function decodeProbe(probe: Buffer): ProbeCounts {
  return { forwarded: probe.readUInt32LE(8), declined: probe.readUInt32LE(12) };
}

export function decodeAddress(bytes: Buffer, offset: number): string {
  const isIpv4 = bytes.readBigUInt64BE(offset) === 0n && bytes.readUInt32BE(offset + 8) === 0xffff;
  return formatIp(bytes.subarray(isIpv4 ? offset + 12 : offset, offset + 16));
}
