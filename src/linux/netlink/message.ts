/**
 * Encodes and decodes netlink headers and attributes (linux/netlink.h): native byte order,
 * four-byte alignment. Pure. Decoding never throws, and skips truncated data.
 */

export interface NetlinkMessage {
  readonly type: number;
  readonly flags: number;
  readonly sequence: number;
  readonly payload: Buffer;
}

export const HEADER_BYTES = 16;
/** Offsets in struct nlmsghdr. */
export const Header = { type: 4, flags: 6, sequence: 8 } as const;

const align = (length: number): number => (length + 3) & ~3;

/**
 * Reads a little-endian 16-bit number. Buffer's own methods are avoided, because they allocate on
 * each call unless V8's optimizing compiler has compiled the caller.
 */
export function u16At(bytes: Uint8Array, at: number): number {
  return (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8);
}

export function u32At(bytes: Uint8Array, at: number): number {
  return u16At(bytes, at) + 0x1_0000 * u16At(bytes, at + 2);
}

export interface NetlinkHeader {
  readonly type: number;
  readonly flags: number;
  readonly sequence: number;
}

export function encodeMessage(header: NetlinkHeader, payload: Uint8Array): Buffer {
  const message = Buffer.alloc(HEADER_BYTES + payload.length);
  message.writeUInt32LE(message.length, 0);
  message.writeUInt16LE(header.type, Header.type);
  message.writeUInt16LE(header.flags, Header.flags);
  message.writeUInt32LE(header.sequence, Header.sequence);
  message.set(payload, HEADER_BYTES);
  return message;
}

/**
 * A callback that gets the offsets at which one message, including its header, starts and ends in a
 * datagram.
 */
export type MessageVisitor = (datagram: Buffer, start: number, end: number) => void;

/** Calls `visit` for each complete message of a datagram. */
export function visitMessages(datagram: Buffer, visit: MessageVisitor): void {
  for (let at = 0; at + HEADER_BYTES <= datagram.length; ) {
    const length = u32At(datagram, at);
    if (length < HEADER_BYTES || at + length > datagram.length) return;
    visit(datagram, at, at + length);
    at += align(length);
  }
}

/**
 * Decodes the message between `start` and `end`. Its payload is not copied, and so changes if
 * `datagram` is overwritten.
 */
export function decodeMessage(datagram: Buffer, start: number, end: number): NetlinkMessage {
  return {
    type: u16At(datagram, start + Header.type),
    flags: u16At(datagram, start + Header.flags),
    sequence: u32At(datagram, start + Header.sequence),
    payload: datagram.subarray(start + HEADER_BYTES, end),
  };
}

/** The messages that one datagram holds. */
export function decodeMessages(datagram: Buffer): NetlinkMessage[] {
  const messages: NetlinkMessage[] = [];
  visitMessages(datagram, (_, start, end) => messages.push(decodeMessage(datagram, start, end)));
  return messages;
}

export function attribute(type: number, value: Uint8Array): Buffer {
  const bytes = Buffer.alloc(align(4 + value.length));
  bytes.writeUInt16LE(4 + value.length, 0);
  bytes.writeUInt16LE(type, 2);
  bytes.set(value, 4);
  return bytes;
}

export function u32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(value >>> 0, 0);
  return bytes;
}

/** A NUL-terminated string. */
export function cString(text: string): Buffer {
  return Buffer.from(`${text}\0`, 'latin1');
}

export function fromCString(bytes: Buffer): string {
  const end = bytes.indexOf(0);
  return bytes.toString('latin1', 0, end < 0 ? bytes.length : end);
}

/**
 * Decodes attributes into a map from type to value. The flags for nesting and byte order are
 * removed from each type. If a type occurs more than once, the last value is kept.
 */
export function decodeAttributes(bytes: Buffer): ReadonlyMap<number, Buffer> {
  const result = new Map<number, Buffer>();
  visitAttributes(bytes, 0, (type, start, end) => result.set(type, bytes.subarray(start, end)));
  return result;
}

/** Calls `visit` with the type and the value's bounds of each attribute from `offset` on. */
export function visitAttributes(
  bytes: Buffer,
  offset: number,
  visit: (type: number, start: number, end: number) => void,
  limit = bytes.length,
): void {
  for (let at = offset; at + 4 <= limit; ) {
    const length = u16At(bytes, at);
    if (length < 4 || at + length > limit) return;
    visit(u16At(bytes, at + 2) & 0x3fff, at + 4, at + length);
    at += align(length);
  }
}
