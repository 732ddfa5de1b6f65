/**
 * Encodes messages of the Virtual Router Redundancy Protocol: version 2 (RFC 2338, with the simple
 * password that keepalived still supports) and version 3 (RFC 5798). Holdfast only sends them, so
 * there is no decoder.
 */

import { ipBytes } from '../base/ip.ts';
import { ipChecksum } from '../base/ip-checksum.ts';

/** The number of the protocol in IP headers. */
const VRRP_PROTOCOL = 112;
/** The multicast groups of VRRP routers. */
export const vrrpGroup = { 4: '224.0.0.18', 6: 'ff02::12' } as const;

export interface Advertisement {
  readonly version: 2 | 3;
  readonly routerId: number;
  /** 255 is the highest priority, and 0 means that the sender resigns. */
  readonly priority: number;
  readonly advertMs: number;
  readonly addresses: readonly string[];
  /** Version 2 only. */
  readonly password: string | null;
}

const HEADER_BYTES = 8;
const PASSWORD_BYTES = 8;
const SIMPLE_PASSWORD = 1;
/** Version 3 states the advertisement interval in hundredths of a second, in a field of 12 bits. */
const LONGEST_ADVERT = 0xfff;

/** @param from, to addresses of the packet, which the checksum of version 3 covers */
export function encodeAdvertisement(advert: Advertisement, from: string, to: string): Uint8Array {
  const { version, routerId, priority, advertMs, password } = advert;
  const addresses = advert.addresses.map((each) => ipBytes(each));
  const trailer = version === 2 ? PASSWORD_BYTES : 0;
  const bytes = new Uint8Array(
    HEADER_BYTES + addresses.reduce((sum, { length }) => sum + length, 0) + trailer,
  );
  const view = new DataView(bytes.buffer);
  bytes.set([(version << 4) | 1, routerId, priority, addresses.length]);
  if (version === 2) {
    bytes[4] = password === null ? 0 : SIMPLE_PASSWORD;
    bytes[5] = Math.max(1, Math.round(advertMs / 1_000));
  } else view.setUint16(4, Math.min(LONGEST_ADVERT, Math.max(1, Math.round(advertMs / 10))));
  let at = HEADER_BYTES;
  for (const address of addresses) {
    bytes.set(address, at);
    at += address.length;
  }
  if (version === 2 && password !== null) {
    bytes.set(new TextEncoder().encode(password).subarray(0, PASSWORD_BYTES), at);
  }
  const covered = version === 2 ? [bytes] : [pseudoHeader(from, to, bytes), bytes];
  view.setUint16(6, ipChecksum(...covered));
  return bytes;
}

/** The pseudo-header for IPv6 and, in version 3, for IPv4 (RFC 5798, 5.2.8). */
function pseudoHeader(from: string, to: string, body: Uint8Array): Uint8Array {
  const ends = [from, to].flatMap((each) => [...ipBytes(each)]);
  const { length } = body;
  const isSix = ends.length > 8;
  const tail = isSix
    ? [0, 0, length >> 8, length & 0xff, 0, 0, 0, VRRP_PROTOCOL]
    : [0, VRRP_PROTOCOL, length >> 8, length & 0xff];
  return Uint8Array.from([...ends, ...tail]);
}
