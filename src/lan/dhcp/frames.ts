/**
 * Encodes and decodes DHCP messages (RFC 2131, RFC 2132) as Ethernet frames. Pure.
 *
 * The leader keeps leases for addresses that other members hold, so a reply to the leased address
 * would not reach it. Every request therefore asks for a broadcast reply. Requests are broadcasts
 * too, so nothing in a server's reply can make the leader send to some other destination.
 */
import { formatIp, parseIp } from '../../base/ip.ts';
import { ipChecksum } from '../../base/ip-checksum.ts';
import { serverText } from '../server-text.ts';
import { identityOf } from './identity.ts';

/** `rebind` is the DHCPREQUEST of the REBINDING state. */
const requestTypes = { discover: 1, request: 3, rebind: 3, decline: 4, release: 7 } as const;
const replyTypes: Readonly<Record<number, Reply['type']>> = { 2: 'offer', 5: 'ack', 6: 'nak' };
const Option = {
  pad: 0,
  hostname: 12,
  requestedAddress: 50,
  leaseTime: 51,
  overload: 52,
  messageType: 53,
  server: 54,
  parameters: 55,
  message: 56,
  renewalTime: 58,
  clientId: 61,
  end: 255,
} as const;
/** Offsets in a BOOTP message. */
const Field = {
  xid: 4,
  secs: 8,
  flags: 10,
  ciaddr: 12,
  yiaddr: 16,
  chaddr: 28,
  sname: 44,
  file: 108,
  cookie: 236,
};
const OPTIONS_OFFSET = 240;
/** The bits of the overload option: which fields hold further options (RFC 2132, 9.3). */
const Overload = { file: 1, sname: 2 } as const;
const MAGIC_COOKIE = 0x63825363;
const BROADCAST_FLAG = 0x8000;
/** Messages are padded to this size, because relay agents may drop shorter ones (RFC 1542, 2.1). */
const MIN_MESSAGE_BYTES = 300;
const [ethernetBytes, ipBytes, udpBytes] = [14, 20, 8];

export interface Request {
  readonly type: keyof typeof requestTypes;
  readonly xid: number;
  readonly clientId: string;
  readonly hostname?: string | undefined;
  /** The IP address that is requested, renewed or given back; empty for none. */
  readonly address: string;
  /** The address of the DHCP server that is meant; empty for any server. */
  readonly server: string;
}

export interface Reply {
  readonly type: 'offer' | 'ack' | 'nak';
  readonly address: string;
  readonly server: string;
  /** 0 if absent. */
  readonly leaseSeconds: number;
  /** The time after which the server wants the lease renewed (T1 in RFC 2131); 0 if absent. */
  readonly renewalSeconds: number;
  readonly message: string;
}

function macBytes(mac: string): Buffer {
  return Buffer.from(mac.replaceAll(':', ''), 'hex');
}

export function encodeRequest(request: Request, sourceMac: string, seconds = 0): Buffer {
  const identity = identityOf(request.clientId);
  const address = parseIp(request.address);
  // Which fields and options each type of message has is given in RFC 2131, tables 4 and 5.
  const hasCiaddr = request.type === 'release' || request.type === 'rebind';
  const expectsReply = request.type !== 'release' && request.type !== 'decline';
  const option = (code: number, value: Uint8Array | null): number[] =>
    value === null ? [] : [code, value.length, ...value];
  const options = [
    ...option(Option.messageType, Buffer.of(requestTypes[request.type])),
    ...option(Option.clientId, identity.identifier),
    ...option(
      Option.hostname,
      expectsReply && request.hostname ? Buffer.from(request.hostname) : null,
    ),
    ...option(Option.server, parseIp(request.server)),
    ...option(Option.requestedAddress, hasCiaddr ? null : address),
    ...option(
      Option.parameters,
      expectsReply ? Buffer.of(Option.leaseTime, Option.renewalTime) : null,
    ),
    Option.end,
  ];
  const message = Buffer.alloc(Math.max(MIN_MESSAGE_BYTES, OPTIONS_OFFSET + options.length));
  // The first three fields: the operation BOOTREQUEST, the hardware type Ethernet, and the length
  // of a MAC.
  message.set([1, 1, 6]);
  message.writeUInt32BE(request.xid, Field.xid);
  message.writeUInt16BE(seconds, Field.secs);
  if (hasCiaddr) message.set(address ?? [], Field.ciaddr);
  if (expectsReply) message.writeUInt16BE(BROADCAST_FLAG, Field.flags);
  message.set(identity.mac, Field.chaddr);
  message.writeUInt32BE(MAGIC_COOKIE, Field.cookie);
  message.set(options, OPTIONS_OFFSET);
  return broadcastFrame(message, sourceMac);
}

/** From 0.0.0.0:68 to 255.255.255.255:67, without the optional UDP checksum. */
function broadcastFrame(message: Buffer, sourceMac: string): Buffer {
  const udp = Buffer.of(0, 68, 0, 67, 0, 0, 0, 0);
  udp.writeUInt16BE(udpBytes + message.length, 4);
  const ip = Buffer.of(0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255);
  ip.writeUInt16BE(ipBytes + udpBytes + message.length, 2);
  ip.writeUInt16BE(ipChecksum(ip), 10);
  const ethernet = [Buffer.alloc(6, 0xff), macBytes(sourceMac), Buffer.of(8, 0)];
  return Buffer.concat([...ethernet, ip, udp, message]);
}

/** Null unless the UDP frame is a well-formed reply to `request`. */
export function decodeReply(frame: Buffer, request: Request): Reply | null {
  const ipHeaderBytes = 4 * ((frame[ethernetBytes] ?? 0) & 15);
  const message = frame.subarray(ethernetBytes + ipHeaderBytes + udpBytes);
  const isOurs =
    message.length > OPTIONS_OFFSET &&
    message[0] === 2 &&
    message.readUInt32BE(Field.xid) === request.xid &&
    message.readUInt32BE(Field.cookie) === MAGIC_COOKIE &&
    identityOf(request.clientId).mac.equals(message.subarray(Field.chaddr, Field.chaddr + 6));
  if (!isOurs) return null;
  const options = optionsOf(message);
  const type = replyTypes[options.get(Option.messageType)?.[0] ?? 0];
  // Reads an option of four bytes. Some servers send an option twice, and `optionsOf` joins the
  // copies as if they were parts of one value. So only the first four bytes are used.
  const fourBytes = (code: number): Buffer | undefined => {
    const value = options.get(code);
    return value !== undefined && value.length >= 4 ? value.subarray(0, 4) : undefined;
  };
  const server = fourBytes(Option.server);
  if (type === undefined || server === undefined) return null;
  const seconds = (code: number): number => fourBytes(code)?.readUInt32BE() ?? 0;
  return {
    type,
    address: formatIp(message.subarray(Field.yiaddr, Field.yiaddr + 4)),
    server: formatIp(server),
    leaseSeconds: seconds(Option.leaseTime),
    renewalSeconds: seconds(Option.renewalTime),
    message: serverText(options.get(Option.message)?.toString('latin1') ?? ''),
  };
}

/**
 * A server that is short of space continues its options in the fields `file` and `sname`, and says
 * so with the overload option (RFC 2131, 4.1). It may also split any option into parts with the
 * same code, which are joined in the order of these three fields (RFC 3396).
 */
function optionsOf(message: Buffer): ReadonlyMap<number, Buffer> {
  const options = new Map<number, Buffer>();
  readOptions(message.subarray(OPTIONS_OFFSET), options);
  const overload = options.get(Option.overload)?.[0] ?? 0;
  if (overload & Overload.file) readOptions(message.subarray(Field.file, Field.cookie), options);
  if (overload & Overload.sname) readOptions(message.subarray(Field.sname, Field.file), options);
  return options;
}

/** Appends each option in `bytes` to the earlier parts of it in `options`. */
function readOptions(bytes: Buffer, options: Map<number, Buffer>): void {
  for (let at = 0; ; ) {
    const code = bytes[at++] ?? Option.end;
    if (code === Option.end) return;
    if (code === Option.pad) continue;
    const length = bytes[at++] ?? 0;
    const part = bytes.subarray(at, at + length);
    const earlier = options.get(code);
    options.set(code, earlier === undefined ? part : Buffer.concat([earlier, part]));
    at += length;
  }
}
