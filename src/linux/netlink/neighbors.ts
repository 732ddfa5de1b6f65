/** The kernel's neighbor table (ARP and NDP), over rtnetlink. */
import { parseIp } from '../../base/ip.ts';
import { Errno, resultUnless, unless } from '../libc.ts';
import { attribute, decodeAttributes } from './message.ts';
import { AF_INET, AF_INET6 } from './rtnetlink.ts';
import { type NetlinkSocket, NLM_F_CREATE, NLM_F_REPLACE } from './socket.ts';

/** linux/rtnetlink.h, linux/neighbour.h */
const RTM_NEWNEIGH = 28;
const RTM_GETNEIGH = 30;
const NTF_USE = 1;
const [NUD_INCOMPLETE, NUD_PROBE, NUD_FAILED] = [0x01, 0x10, 0x20];
const [NUD_NOARP, NUD_PERMANENT] = [0x40, 0x80];
const [NTF_EXT_LEARNED, NTF_ROUTER] = [0x10, 0x80];
const NDA_DST = 1;
const NDA_LLADDR = 2;
/** struct ndmsg */
const NDMSG_BYTES = 12;

/**
 * The MAC of a neighbor on the interface `index`, as `aa:bb:cc:dd:ee:ff`. Null while the kernel
 * does not know it.
 */
export function neighborMac(socket: NetlinkSocket, index: number, address: string): string | null {
  const entry = lookUp(socket, index, address);
  const mac = entry && decodeAttributes(entry.subarray(NDMSG_BYTES)).get(NDA_LLADDR);
  if (mac?.length !== 6) return null;
  return [...mac].map((byte) => byte.toString(16).padStart(2, '0')).join(':');
}

/**
 * How the kernel knows a neighbor's MAC. It is `static` if an administrator or a routing daemon has
 * set the entry, and `learned` if it comes from ARP or NDP.
 */
export function neighborState(
  socket: NetlinkSocket,
  index: number,
  address: string,
): 'unresolved' | 'learned' | 'static' {
  const entry = lookUp(socket, index, address);
  const [state, flags] = [entry?.readUInt16LE(8) ?? 0, entry?.readUInt8(10) ?? 0];
  if (state === 0 || state & (NUD_FAILED | NUD_INCOMPLETE)) return 'unresolved';
  return state & (NUD_NOARP | NUD_PERMANENT) || flags & NTF_EXT_LEARNED ? 'static' : 'learned';
}

/**
 * Makes the kernel check, by a unicast ARP or NDP request, that a neighbor still has the MAC in its
 * entry. The kernel goes on using that MAC meanwhile.
 */
export function confirmNeighbor(socket: NetlinkSocket, index: number, address: string): void {
  const routerFlag = (lookUp(socket, index, address)?.readUInt8(10) ?? 0) & NTF_ROUTER;
  const payload = requestFor(index, address, routerFlag);
  payload.writeUInt16LE(NUD_PROBE, 8);
  const request = { type: RTM_NEWNEIGH, flags: NLM_F_REPLACE, payload, what: `probe ${address}` };
  unless([Errno.ENOENT, Errno.ENODEV, Errno.EINVAL], () => socket.acknowledge(request));
}

/** Makes the kernel resolve a neighbor, as a packet to it would. */
export function resolveNeighbor(socket: NetlinkSocket, index: number, address: string): void {
  const payload = requestFor(index, address, NTF_USE);
  const request = { type: RTM_NEWNEIGH, flags: NLM_F_CREATE, payload, what: `resolve ${address}` };
  unless([Errno.ENODEV, Errno.EINVAL], () => socket.acknowledge(request));
}

function lookUp(socket: NetlinkSocket, index: number, address: string): Buffer | null {
  const payload = requestFor(index, address, 0);
  const ask = () => socket.ask({ type: RTM_GETNEIGH, payload, what: 'look up a neighbor' });
  return resultUnless([Errno.ENOENT, Errno.ENODEV, Errno.EINVAL], ask)?.payload ?? null;
}

function requestFor(index: number, address: string, flags: number): Buffer {
  const bytes = parseIp(address) ?? new Uint8Array(4);
  const header = Buffer.alloc(NDMSG_BYTES);
  header.writeUInt8(bytes.length === 4 ? AF_INET : AF_INET6, 0);
  header.writeInt32LE(index, 4);
  header.writeUInt8(flags, 10);
  return Buffer.concat([header, attribute(NDA_DST, bytes)]);
}
