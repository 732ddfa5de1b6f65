/**
 * The packets of the link self-test: a TCP connection between two addresses that no host has, as a
 * holder would forward it. Pure. All of this is a protocol between members of different versions.
 */
import type { IpFamily } from '../base/ip.ts';
import { MAX_LINK_HOSTS, type TestedLink } from '../cluster/link-test.ts';
import type { PathResult } from '../cluster/state/link-test.ts';
import {
  decodePacket,
  encodeFrame,
  LINK_TEST_ADDRESSES,
  type Segment,
  TcpFlag,
} from '../linux/packets/self-test-packets.ts';

/**
 * A kind's position is its bit in a report.
 *
 * - `own`: a SYN from the sender's own address, which shows that the two share a link.
 * - `syn`, `ack`, `data`, `reset`: the client's half of a connection, with one full-size segment.
 * - `midstream`: a segment of a connection that began elsewhere, as after a move.
 * - `reply`: the SYN-ACK for the other host's `syn`. A real one passes the firewall in front of
 *   the host that sends it, and never reaches the holder. So this one is addressed to its sender's
 *   own MAC, and ends at the first switch.
 */
export const packetKinds = ['own', 'syn', 'ack', 'data', 'midstream', 'reply', 'reset'] as const;

export type PacketKind = (typeof packetKinds)[number];

/** This host and one peer, by their positions in `link.hosts`. */
export interface Pair {
  readonly token: number;
  readonly family: IpFamily;
  readonly link: TestedLink;
  readonly linkAt: number;
  readonly selfAt: number;
  readonly peerAt: number;
}

const FIRST_PORT = 32_768;
const PORT_PAIRS = 14_000;
const ETHERNET_BYTES = 14;
const HEADER_BYTES = { 4: 40, 6: 60 } as const;
/** No packet but `data` is this long. */
const LARGE_BYTES = 128;

/**
 * The frame of this kind for the peer. Null for the kind `own` if this host has no address on the
 * link.
 */
export function frameOf(kind: PacketKind, pair: Pair, ownAddress?: string): Buffer | null {
  const { family, link, selfAt, peerAt } = pair;
  const [self, peer] = [link.hosts[selfAt], link.hosts[peerAt]];
  if (self === undefined || peer === undefined) return null;
  const toPeer = (segment: Segment): Buffer =>
    encodeFrame(segment, { from: self.mac, to: peer.mac });
  const syn = synOf(pair, selfAt, peerAt);
  // Both ends start from the same sequence number.
  const next = syn.sequence + 1;
  const ack = { ...syn, flags: TcpFlag.ack, sequence: next, acknowledges: next };
  const payloadBytes = Math.max(0, Math.min(self.mtu, peer.mtu) - HEADER_BYTES[family]);
  switch (kind) {
    case 'own':
      return ownAddress === undefined ? null : toPeer({ ...syn, from: ownAddress });
    case 'syn':
      return toPeer(syn);
    case 'ack':
      return toPeer(ack);
    case 'data':
      return toPeer({ ...ack, payloadBytes });
    case 'midstream':
      return toPeer({ ...ack, fromPort: syn.fromPort + 1 });
    case 'reset':
      return toPeer({ ...ack, flags: TcpFlag.rst, sequence: next + payloadBytes, acknowledges: 0 });
    case 'reply':
      return encodeFrame(replyTo(synOf(pair, peerAt, selfAt)), { from: self.mac, to: self.mac });
  }
}

/**
 * The SYN from one host to another. Each ordered pair of hosts has its own even source port, so
 * that a firewall which sees several of the test connections can tell them apart. The next odd port
 * is for the `midstream` packet.
 */
function synOf({ token, family, link, linkAt }: Pair, fromAt: number, toAt: number): Segment {
  const sender = linkAt * MAX_LINK_HOSTS + fromAt;
  const path = (linkAt * MAX_LINK_HOSTS + toAt) * link.hosts.length + fromAt;
  return {
    from: LINK_TEST_ADDRESSES[family].client,
    to: LINK_TEST_ADDRESSES[family].server,
    fromPort: FIRST_PORT + 2 * ((token + path) % PORT_PAIRS),
    toPort: link.port,
    flags: TcpFlag.syn,
    sequence: token * 0x1_0000 + sender * 2,
    acknowledges: 0,
    window: 0xffff,
  };
}

function replyTo(syn: Segment): Segment {
  return {
    ...syn,
    from: syn.to,
    to: syn.from,
    fromPort: syn.toPort,
    toPort: syn.fromPort,
    flags: TcpFlag.syn | TcpFlag.ack,
    acknowledges: syn.sequence + 1,
  };
}

/** A captured packet. */
export interface Arrival {
  readonly linkAt: number;
  readonly fromAt: number;
  readonly toMac: string;
  readonly bit: number;
}

/**
 * Decodes a captured frame. Null if it is not part of this exchange, or is of a kind that `judge`
 * does not use.
 */
export function arrivalOf(frame: Buffer, token: number): Arrival | null {
  const segment = decodePacket(frame.subarray(ETHERNET_BYTES));
  if (segment === null || segment === 'unreachable') return null;
  if (segment.sequence >>> 16 !== token) return null;
  const kind = kindOf(segment, frame.length);
  if (kind === null) return null;
  const sender = (segment.sequence & 0xffff) >>> 1;
  return {
    linkAt: Math.floor(sender / MAX_LINK_HOSTS),
    fromAt: sender % MAX_LINK_HOSTS,
    toMac: frame.toString('hex', 0, 6).replace(/..(?!$)/g, '$&:'),
    bit: bitOf(kind),
  };
}

function kindOf({ from, flags, fromPort }: Segment, bytes: number): PacketKind | null {
  if (from !== LINK_TEST_ADDRESSES[4].client && from !== LINK_TEST_ADDRESSES[6].client)
    return 'own';
  if (flags === TcpFlag.syn) return 'syn';
  if (flags !== TcpFlag.ack) return null;
  if (fromPort % 2 === 1) return 'midstream';
  return bytes >= LARGE_BYTES ? 'data' : 'ack';
}

function bitOf(kind: PacketKind): number {
  return 1 << packetKinds.indexOf(kind);
}

/** @param received the bits of the packets that arrived */
export function judge(received: number, senderMtu: number, receiverMtu: number): PathResult {
  const has = (kind: PacketKind): boolean => (received & bitOf(kind)) !== 0;
  if (!has('syn')) return has('own') ? 'source' : 'silent';
  if (!has('ack')) return has('midstream') ? 'stateful' : 'strict';
  // A client negotiates its segment size with the receiver, but its segments pass through the
  // sender. So the sender's MTU must be at least the receiver's.
  return has('data') && receiverMtu <= senderMtu ? 'passed' : 'mtu';
}
