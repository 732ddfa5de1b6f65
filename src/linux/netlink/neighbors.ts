/** The kernel's neighbor table (ARP and NDP), over rtnetlink. */
import { parseIp } from '../../base/ip.ts';
import { Errno, unless } from '../libc.ts';
import { attribute, decodeAttributes } from './message.ts';
import { AF_INET, AF_INET6 } from './rtnetlink.ts';
import { type NetlinkSocket, NLM_F_CREATE } from './socket.ts';

/** linux/rtnetlink.h, linux/neighbour.h */
const RTM_NEWNEIGH = 28;
const RTM_GETNEIGH = 30;
const NTF_USE = 1;
const NUD_INCOMPLETE = 0x01;
const NUD_FAILED = 0x20;
const NDA_DST = 1;
const NDA_LLADDR = 2;
/** struct ndmsg */
const NDMSG_BYTES = 12;

/** `aa:bb:cc:dd:ee:ff` of a neighbor on the interface `index`; null while it is not known. */
export function neighborMac(socket: NetlinkSocket, index: number, address: string): string | null {
  const entry = lookUp(socket, index, address);
  const mac = entry && decodeAttributes(entry.subarray(NDMSG_BYTES)).get(NDA_LLADDR);
  if (mac?.length !== 6) return null;
  return [...mac].map((byte) => byte.toString(16).padStart(2, '0')).join(':');
}

export function neighborState(
  socket: NetlinkSocket,
  index: number,
  address: string,
): 'absent' | 'incomplete' | 'failed' | 'valid' {
  const state = lookUp(socket, index, address)?.readUInt16LE(8) ?? 0;
  if (state === 0) return 'absent';
  return state & NUD_FAILED ? 'failed' : state & NUD_INCOMPLETE ? 'incomplete' : 'valid';
}

/** Makes the kernel resolve a neighbor, as a packet to it would. */
export function resolveNeighbor(socket: NetlinkSocket, index: number, address: string): void {
  const payload = requestFor(index, address, NTF_USE);
  const request = { type: RTM_NEWNEIGH, flags: NLM_F_CREATE, payload, what: `resolve ${address}` };
  unless([Errno.ENODEV, Errno.EINVAL], () => socket.acknowledge(request));
}

function lookUp(socket: NetlinkSocket, index: number, address: string): Buffer | null {
  const request = { type: RTM_GETNEIGH, payload: requestFor(index, address, 0) };
  let entry: Buffer | null = null;
  unless([Errno.ENOENT, Errno.ENODEV, Errno.EINVAL], () => {
    entry = socket.ask({ ...request, what: 'look up a neighbor' })?.payload ?? null;
  });
  return entry;
}

function requestFor(index: number, address: string, flags: number): Buffer {
  const bytes = parseIp(address) ?? new Uint8Array(4);
  const header = Buffer.alloc(NDMSG_BYTES);
  header.writeUInt8(bytes.length === 4 ? AF_INET : AF_INET6, 0);
  header.writeInt32LE(index, 4);
  header.writeUInt8(flags, 10);
  return Buffer.concat([header, attribute(NDA_DST, bytes)]);
}
