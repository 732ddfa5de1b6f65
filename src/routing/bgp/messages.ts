/** BGP-4 framing, OPEN and NOTIFICATION (RFC 4271, 4724, 4760, 5492, 6793, 8950, 9072). Pure. */
import type { IpFamily } from '../../base/ip.ts';

export const MessageType = {
  open: 1,
  update: 2,
  notification: 3,
  keepalive: 4,
  refresh: 5,
} as const;
export const HEADER_BYTES = 19;
export const MAX_MESSAGE_BYTES = 4096;
/** Stands in for a 4-byte AS number in a 2-byte field. */
export const AS_TRANS = 23456;
export const SAFI_UNICAST = 1;
export const afiOf = { 4: 1, 6: 2 } as const;

const marker = Buffer.alloc(16, 0xff);
const CAPABILITIES = 2;
const Capability = {
  multiprotocol: 1,
  routeRefresh: 2,
  extendedNextHop: 5,
  gracefulRestart: 64,
  fourByteAsn: 65,
} as const;
const RESTART_STATE = 0x8000;
const RESTART_TIME_MASK = 0x0fff;
const FORWARDING_STATE = 0x80;
/** IPv4 unicast routes with an IPv6 next hop. */
const ipv4ViaIpv6 = Buffer.of(0, afiOf[4], 0, SAFI_UNICAST, 0, afiOf[6]);
const minBodyBytes: Readonly<Record<number, number>> = { 1: 10, 2: 4, 3: 2, 4: 0, 5: 4 };

export interface Open {
  readonly asn: number;
  readonly holdTimeSeconds: number;
  readonly routerId: number;
  readonly families: readonly IpFamily[];
  readonly fourByteAsn: boolean;
  /** IPv4 routes may have an IPv6 next hop. */
  readonly extendedNextHop?: true;
  readonly gracefulRestart?: GracefulRestart;
}

interface GracefulRestart {
  readonly seconds: number;
  readonly isRestarting: boolean;
}

export interface Notification {
  readonly code: number;
  readonly subcode: number;
  readonly data?: Buffer;
}

export type Message =
  | ({ readonly type: 'open' } & Open)
  | ({ readonly type: 'notification' } & Notification)
  | { readonly type: 'update' | 'keepalive' | 'refresh' };

export const notifications = {
  badMarker: { code: 1, subcode: 1 },
  badLength: { code: 1, subcode: 2 },
  badType: { code: 1, subcode: 3 },
  malformedOpen: { code: 2, subcode: 0 },
  badVersion: { code: 2, subcode: 1 },
  badPeerAs: { code: 2, subcode: 2 },
  badRouterId: { code: 2, subcode: 3 },
  badParameter: { code: 2, subcode: 4 },
  badHoldTime: { code: 2, subcode: 6 },
  malformedUpdate: { code: 3, subcode: 1 },
  holdTimerExpired: { code: 4, subcode: 0 },
  unexpectedMessage: { code: 5, subcode: 0 },
  shutdown: { code: 6, subcode: 2 },
  bfdDown: { code: 6, subcode: 10 },
} as const;

/** The names of NOTIFICATION errors, by code or by `code/subcode`. */
const errorNames: Readonly<Record<string, string>> = {
  '1': 'message header error',
  '2': 'OPEN message error',
  '2/1': 'unsupported version',
  '2/2': 'bad peer AS',
  '2/3': 'bad router ID',
  '2/6': 'unacceptable hold time',
  '2/7': 'unsupported capability',
  '3': 'UPDATE message error',
  '3/8': 'invalid next hop',
  '4': 'hold timer expired',
  '5': 'unexpected message',
  '6': 'cease',
  '6/1': 'maximum number of prefixes reached',
  '6/2': 'administrative shutdown',
  '6/3': 'peer deconfigured',
  '6/4': 'administrative reset',
  '6/5': 'connection rejected',
  '6/6': 'configuration change',
  '6/7': 'connection collision',
  '6/8': 'out of resources',
  '6/10': 'BFD down',
};

/** The peer violated the protocol, and is sent `notification`. */
export class ProtocolError extends Error {
  readonly notification: Notification;

  constructor(notification: Notification, data?: Buffer) {
    super(describeNotification(notification));
    this.notification = { ...notification, ...(data && { data }) };
  }
}

/** Describes a NOTIFICATION in printable ASCII, with the operator's shutdown message (RFC 9003). */
export function describeNotification({ code, subcode, data }: Notification): string {
  const id = `${code}/${subcode}`;
  const name = `${errorNames[id] ?? errorNames[code] ?? 'unknown error'} (${id})`;
  const length = id === '6/2' || id === '6/4' ? (data?.[0] ?? 0) : 0;
  const text = data?.toString('utf8', 1, 1 + length).replace(/[^ -~]|`/g, '?');
  return text ? `${name}: "${text}"` : name;
}

export const u16 = (value: number): Buffer => Buffer.of(value >>> 8, value);
export const u32 = (value: number): Buffer =>
  Buffer.of(value >>> 24, value >>> 16, value >>> 8, value);

export function frame(type: number, ...parts: readonly Uint8Array[]): Buffer {
  const body = Buffer.concat(parts);
  return Buffer.concat([marker, u16(HEADER_BYTES + body.length), Buffer.of(type), body]);
}

export const keepalive: Buffer = frame(MessageType.keepalive);

export function encodeNotification({ code, subcode, data = Buffer.of() }: Notification): Buffer {
  return frame(MessageType.notification, Buffer.of(code, subcode), data);
}

/**
 * Encodes the graceful restart capability. It always says that the forwarding state is preserved,
 * because the kernel forwards without the agent. The N bit of RFC 8538 is not set, so a
 * NOTIFICATION or an expired hold timer still makes the router drop the routes.
 */
function encodeRestart(
  { seconds, isRestarting }: GracefulRestart,
  families: readonly IpFamily[],
): Buffer {
  return Buffer.concat([
    Buffer.of(Capability.gracefulRestart, 2 + 4 * families.length),
    u16((isRestarting ? RESTART_STATE : 0) | seconds),
    ...families.map((family) => Buffer.of(0, afiOf[family], SAFI_UNICAST, FORWARDING_STATE)),
  ]);
}

function decodeRestart(value: Buffer): GracefulRestart {
  const word = value.readUInt16BE(0);
  return { seconds: word & RESTART_TIME_MASK, isRestarting: (word & RESTART_STATE) !== 0 };
}

export function encodeOpen(open: Open): Buffer {
  const capabilities = Buffer.concat([
    ...open.families.map((family) =>
      Buffer.of(Capability.multiprotocol, 4, 0, afiOf[family], 0, SAFI_UNICAST),
    ),
    Buffer.of(Capability.routeRefresh, 0),
    ...(open.extendedNextHop ? [Buffer.of(Capability.extendedNextHop, 6), ipv4ViaIpv6] : []),
    ...(open.fourByteAsn ? [Buffer.of(Capability.fourByteAsn, 4), u32(open.asn)] : []),
    ...(open.gracefulRestart ? [encodeRestart(open.gracefulRestart, open.families)] : []),
  ]);
  return frame(
    MessageType.open,
    Buffer.of(4),
    u16(open.asn > 0xffff ? AS_TRANS : open.asn),
    u16(open.holdTimeSeconds),
    u32(open.routerId),
    Buffer.of(capabilities.length + 2, CAPABILITIES, capabilities.length),
    capabilities,
  );
}

/** Splits a TCP stream into messages, and keeps at most one incomplete message. */
export class MessageReader {
  #rest: Buffer = Buffer.of();

  /** @throws ProtocolError */
  *read(chunk: Buffer): Generator<Message, void> {
    this.#rest = Buffer.concat([this.#rest, chunk]);
    while (this.#rest.length >= HEADER_BYTES) {
      const bytes = this.#rest;
      if (marker.compare(bytes, 0, 16) !== 0) throw new ProtocolError(notifications.badMarker);
      const [length, type] = [bytes.readUInt16BE(16), bytes.readUInt8(18)];
      const minBody = minBodyBytes[type];
      if (minBody === undefined) throw new ProtocolError(notifications.badType, Buffer.of(type));
      const max = type === MessageType.keepalive ? HEADER_BYTES : MAX_MESSAGE_BYTES;
      if (length < HEADER_BYTES + minBody || length > max) {
        throw new ProtocolError(notifications.badLength, u16(length));
      }
      if (bytes.length < length) return;
      this.#rest = bytes.subarray(length);
      yield decode(type, bytes.subarray(HEADER_BYTES, length));
    }
  }
}

function decode(type: number, body: Buffer): Message {
  if (type === MessageType.open) return { type: 'open', ...decodeOpen(body) };
  if (type === MessageType.keepalive) return { type: 'keepalive' };
  if (type === MessageType.refresh) return { type: 'refresh' };
  if (type === MessageType.notification) {
    const [code, subcode] = [body.readUInt8(0), body.readUInt8(1)];
    return { type: 'notification', code, subcode, data: body.subarray(2) };
  }
  // Received routes are discarded, so only the lengths of an UPDATE are checked.
  const attributesAt = 4 + body.readUInt16BE(0);
  if (
    attributesAt > body.length ||
    attributesAt + body.readUInt16BE(attributesAt - 2) > body.length
  ) {
    throw new ProtocolError(notifications.malformedUpdate);
  }
  return { type: 'update' };
}

function decodeOpen(body: Buffer): Open {
  if (body[0] !== 4) throw new ProtocolError(notifications.badVersion, u16(4));
  const [holdTimeSeconds, routerId] = [body.readUInt16BE(3), body.readUInt32BE(5)];
  if (holdTimeSeconds === 1 || holdTimeSeconds === 2)
    throw new ProtocolError(notifications.badHoldTime);
  if (routerId === 0) throw new ProtocolError(notifications.badRouterId);
  const isExtended = body.length >= 13 && body[9] !== 0 && body[10] === 0xff;
  const parameters = body.subarray(isExtended ? 13 : 10);
  if (parameters.length !== (isExtended ? body.readUInt16BE(11) : body[9])) {
    throw new ProtocolError(notifications.malformedOpen);
  }
  const capabilities = splitTlvs(parameters, isExtended ? 2 : 1).flatMap(({ type, value }) => {
    if (type !== CAPABILITIES) throw new ProtocolError(notifications.badParameter);
    return splitTlvs(value, 1);
  });
  const valuesOf = (code: number): Buffer[] =>
    capabilities.flatMap(({ type, value }) => (type === code && value.length === 4 ? [value] : []));
  const [wideAsn] = valuesOf(Capability.fourByteAsn);
  const restart = capabilities.findLast(
    ({ type, value }) => type === Capability.gracefulRestart && value.length >= 2,
  );
  const offered = valuesOf(Capability.multiprotocol);
  const isOffered = (family: IpFamily): boolean =>
    offered.some((value) => value.readUInt16BE(0) === afiOf[family] && value[3] === SAFI_UNICAST);
  return {
    asn: wideAsn?.readUInt32BE(0) ?? body.readUInt16BE(1),
    holdTimeSeconds,
    routerId,
    families: offered.length === 0 ? [4] : ([4, 6] as const).filter(isOffered),
    fourByteAsn: wideAsn !== undefined,
    ...(capabilities.some(offersIpv4ViaIpv6) && { extendedNextHop: true }),
    ...(restart && { gracefulRestart: decodeRestart(restart.value) }),
  };
}

function offersIpv4ViaIpv6({ type, value }: Tlv): boolean {
  if (type !== Capability.extendedNextHop) return false;
  for (let at = 0; at < value.length; at += ipv4ViaIpv6.length) {
    if (ipv4ViaIpv6.equals(value.subarray(at, at + ipv4ViaIpv6.length))) return true;
  }
  return false;
}

interface Tlv {
  readonly type: number;
  readonly value: Buffer;
}

function splitTlvs(bytes: Buffer, lengthBytes: 1 | 2): Tlv[] {
  const tlvs: Tlv[] = [];
  for (let at = 0; at < bytes.length; ) {
    const start = at + 1 + lengthBytes;
    const end = start > bytes.length ? start : start + bytes.readUIntBE(at + 1, lengthBytes);
    if (end > bytes.length) throw new ProtocolError(notifications.malformedOpen);
    tlvs.push({ type: bytes.readUInt8(at), value: bytes.subarray(start, end) });
    at = end;
  }
  return tlvs;
}
