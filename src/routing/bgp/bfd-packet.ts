/** The BFD control packet (RFC 5880, section 4.1), without authentication. Pure. */

const states = ['admin-down', 'down', 'init', 'up'] as const;
export type BfdState = (typeof states)[number];

export interface BfdPacket {
  readonly state: BfdState;
  readonly diagnostic: number;
  readonly poll: boolean;
  readonly final: boolean;
  readonly demand: boolean;
  readonly multiplier: number;
  readonly myDiscriminator: number;
  readonly yourDiscriminator: number;
  readonly desiredTxUs: number;
  readonly requiredRxUs: number;
}

const VERSION = 1;
const PACKET_BYTES = 24;
/**
 * The C bit, "control plane independent", is never set. It would promise that BFD keeps running
 * when BGP fails (RFC 5880, section 4.1), but one process runs both.
 */
const Flag = {
  poll: 0x20,
  final: 0x10,
  authenticated: 0x04,
  demand: 0x02,
  multipoint: 0x01,
} as const;

export function encodeBfd(packet: BfdPacket): Buffer {
  const { poll, final, demand } = packet;
  const flags = (poll ? Flag.poll : 0) | (final ? Flag.final : 0) | (demand ? Flag.demand : 0);
  const bytes = Buffer.alloc(PACKET_BYTES);
  bytes[0] = (VERSION << 5) | packet.diagnostic;
  bytes[1] = (states.indexOf(packet.state) << 6) | flags;
  bytes[2] = packet.multiplier;
  bytes[3] = PACKET_BYTES;
  bytes.writeUInt32BE(packet.myDiscriminator, 4);
  bytes.writeUInt32BE(packet.yourDiscriminator, 8);
  bytes.writeUInt32BE(packet.desiredTxUs, 12);
  bytes.writeUInt32BE(packet.requiredRxUs, 16);
  return bytes;
}

/** Returns null for a packet that RFC 5880, section 6.8.6, says to discard. */
export function decodeBfd(bytes: Buffer): BfdPacket | null {
  const [first = 0, flags = 0, multiplier = 0, length = 0] = bytes;
  if (first >> 5 !== VERSION || length < PACKET_BYTES || length > bytes.length) return null;
  if (multiplier === 0 || (flags & (Flag.authenticated | Flag.multipoint)) !== 0) return null;
  const state = states[flags >> 6] ?? 'down';
  const [myDiscriminator, yourDiscriminator] = [bytes.readUInt32BE(4), bytes.readUInt32BE(8)];
  if (myDiscriminator === 0) return null;
  if (yourDiscriminator === 0 && (state === 'init' || state === 'up')) return null;
  return {
    state,
    diagnostic: first & 0x1f,
    poll: (flags & Flag.poll) !== 0,
    final: (flags & Flag.final) !== 0,
    demand: (flags & Flag.demand) !== 0,
    multiplier,
    myDiscriminator,
    yourDiscriminator,
    desiredTxUs: bytes.readUInt32BE(12),
    requiredRxUs: bytes.readUInt32BE(16),
  };
}
