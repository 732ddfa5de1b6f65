/** Encodes UPDATE messages, each with as many routes as fit. Pure. */
import { assert, defined } from '../../base/assert.ts';
import { parseCommunity } from '../../base/community.ts';
import { type IpFamily, ipBytes } from '../../base/ip.ts';
import {
  AS_TRANS,
  afiOf,
  frame,
  MAX_MESSAGE_BYTES,
  MessageType,
  SAFI_UNICAST,
  u16,
  u32,
} from './messages.ts';
import type { RouteAttributes } from './ports.ts';

const OPTIONAL = 0x80;
const TRANSITIVE = 0x40;
const EXTENDED_LENGTH = 0x10;
const ORIGIN_IGP = 0;
const AS_SEQUENCE = 2;
const DEFAULT_LOCAL_PREFERENCE = 100;

/** Flags and type code. */
const attributeTypes = {
  origin: [TRANSITIVE, 1],
  asPath: [TRANSITIVE, 2],
  nextHop: [TRANSITIVE, 3],
  med: [OPTIONAL, 4],
  localPreference: [TRANSITIVE, 5],
  communities: [OPTIONAL | TRANSITIVE, 8],
  mpReach: [OPTIONAL | EXTENDED_LENGTH, 14],
  mpUnreach: [OPTIONAL | EXTENDED_LENGTH, 15],
  as4Path: [OPTIONAL | TRANSITIVE, 17],
  largeCommunities: [OPTIONAL | TRANSITIVE, 32],
} as const;

const empty = Buffer.of();
const unicast = (family: IpFamily): Buffer => Buffer.of(0, afiOf[family], SAFI_UNICAST);

export interface PathContext {
  readonly localAsn: number;
  readonly isInternal: boolean;
  readonly fourByteAsn: boolean;
  /** An address of the routes' own family, or an IPv6 address for IPv4 routes (RFC 8950). */
  readonly nextHop: string;
  /** A link-local address that is sent after an IPv6 `nextHop` (RFC 2545). */
  readonly linkLocalNextHop?: string;
}

export function encodeAnnouncements(
  addresses: readonly string[],
  attributes: RouteAttributes,
  context: PathContext,
): Buffer[] {
  const nextHop = Buffer.concat(
    [context.nextHop, context.linkLocalNextHop ?? []].flat().map(ipBytes),
  );
  const path = pathAttributes(attributes, context);
  if (nextHop.length === 4) return pack(addresses, (nlri) => update(empty, path, nlri));
  const family = addresses[0]?.includes(':') ? 6 : 4;
  return pack(addresses, (nlri) => {
    // RFC 7606, section 5.1: MP_REACH_NLRI comes first.
    const reach = attribute(
      'mpReach',
      unicast(family),
      Buffer.of(nextHop.length),
      nextHop,
      Buffer.of(0),
      nlri,
    );
    return update(empty, Buffer.concat([reach, path]), empty);
  });
}

export function encodeWithdrawals(addresses: readonly string[], family: IpFamily): Buffer[] {
  return pack(addresses, (nlri) => withdrawal(family, nlri));
}

/**
 * Encodes the End-of-RIB marker, which says that all routes of the family have been sent. A
 * restarting router may wait for it before it selects routes (RFC 4724).
 */
export function encodeEndOfRib(family: IpFamily): Buffer {
  return withdrawal(family, empty);
}

function withdrawal(family: IpFamily, nlri: Buffer): Buffer {
  if (family === 4) return update(nlri, empty, empty);
  return update(empty, attribute('mpUnreach', unicast(6), nlri), empty);
}

/**
 * The length of a backup route's AS path. A normal route's path has length 1, and routers prefer
 * the shorter path. With 4, the backup loses to another cluster's normal route even if that route
 * crosses two more ASes on its way, as in a leaf-spine network.
 */
const BACKUP_PATH_LENGTH = 4;

function pathAttributes(route: RouteAttributes, context: PathContext): Buffer {
  const { localAsn, isInternal, fourByteAsn, nextHop } = context;
  const { med, localPreference = DEFAULT_LOCAL_PREFERENCE, communities = [] } = route;
  const parsed = [...new Set(communities)].map((text) => defined(parseCommunity(text), text));
  const standard = parsed.flatMap((parts) => (parts.length === 2 ? parts.map(u16) : []));
  const large = parsed.flatMap((parts) => (parts.length === 3 ? parts.map(u32) : []));
  const needsAs4Path = !isInternal && !fourByteAsn && localAsn > 0xffff;
  const length = route.isBackup ? BACKUP_PATH_LENGTH : 1;
  const pathOf = (as: Uint8Array): Uint8Array[] => [
    Buffer.of(AS_SEQUENCE, length),
    ...Array.from({ length }, () => as),
  ];
  const preference = route.isBackup ? Math.floor(localPreference / 2) : localPreference;
  const asn = fourByteAsn ? u32(localAsn) : u16(needsAs4Path ? AS_TRANS : localAsn);
  return Buffer.concat([
    attribute('origin', Buffer.of(ORIGIN_IGP)),
    isInternal ? attribute('asPath') : attribute('asPath', ...pathOf(asn)),
    nextHop.includes(':') ? empty : attribute('nextHop', ipBytes(nextHop)),
    med === undefined ? empty : attribute('med', u32(med)),
    isInternal ? attribute('localPreference', u32(preference)) : empty,
    standard.length > 0 ? attribute('communities', ...standard) : empty,
    needsAs4Path ? attribute('as4Path', ...pathOf(u32(localAsn))) : empty,
    large.length > 0 ? attribute('largeCommunities', ...large) : empty,
  ]);
}

function attribute(name: keyof typeof attributeTypes, ...parts: readonly Uint8Array[]): Buffer {
  const [flags, type] = attributeTypes[name];
  const value = Buffer.concat(parts);
  if (value.length > 0xff || (flags & EXTENDED_LENGTH) !== 0) {
    return Buffer.concat([Buffer.of(flags | EXTENDED_LENGTH, type), u16(value.length), value]);
  }
  return Buffer.concat([Buffer.of(flags, type, value.length), value]);
}

function update(withdrawn: Buffer, path: Buffer, nlri: Buffer): Buffer {
  return frame(MessageType.update, u16(withdrawn.length), withdrawn, u16(path.length), path, nlri);
}

function pack(addresses: readonly string[], wrap: (nlri: Buffer) => Buffer): Buffer[] {
  const nlri = Buffer.alloc(MAX_MESSAGE_BYTES - wrap(empty).length);
  const messages: Buffer[] = [];
  let used = 0;
  for (const text of addresses) {
    const [address = '', length] = text.split('/');
    const bytes = ipBytes(address);
    const prefixLength = length === undefined ? 8 * bytes.length : Number(length);
    const size = Math.ceil(prefixLength / 8);
    assert(size < nlri.length, 'the path attributes fill an UPDATE');
    if (used + size >= nlri.length) {
      messages.push(wrap(nlri.subarray(0, used)));
      used = 0;
    }
    nlri[used] = prefixLength;
    nlri.set(bytes.subarray(0, size), used + 1);
    used += 1 + size;
  }
  if (used > 0) messages.push(wrap(nlri.subarray(0, used)));
  return messages;
}
