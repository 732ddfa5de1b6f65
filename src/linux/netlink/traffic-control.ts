/**
 * BPF filters on the `clsact` qdisc (tc-bpf(8)), over rtnetlink. Filters run in order of priority,
 * and within one priority the newest runs first. Ours are recognized by name.
 */

import { OperatingError } from '../../base/errors.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { programId } from '../bpf/syscall.ts';
import { Errno, unless } from '../libc.ts';
import {
  attribute,
  cString,
  decodeAttributes,
  fromCString,
  type NetlinkMessage,
  u32,
} from './message.ts';
import { type NetlinkSocket, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE } from './socket.ts';

/** linux/rtnetlink.h */
const RTM_NEWQDISC = 36;
const RTM_DELQDISC = 37;
const RTM_GETQDISC = 38;
const RTM_NEWTFILTER = 44;
const RTM_DELTFILTER = 45;
const RTM_GETTFILTER = 46;
const TCA_KIND = 1;
const TCA_OPTIONS = 2;
const TCA_CHAIN = 11;
/** linux/pkt_cls.h, linux/pkt_sched.h */
const TCA_BPF_FD = 6;
const TCA_BPF_NAME = 7;
const TCA_BPF_FLAGS = 8;
const TCA_BPF_ID = 11;
const DIRECT_ACTION = 1;
const CLSACT_HANDLE = 0xffff0000;
const CLSACT_PARENT = 0xfffffff1;
const SIDES: Readonly<Record<Direction, number>> = { ingress: 0xfffffff2, egress: 0xfffffff3 };
/** struct tcmsg */
const TCMSG_BYTES = 20;

const FIRST_PRIORITY = 1;
/**
 * Our filters normally have the first tc priority. They get this one if the first is taken by a
 * classifier of another kind or protocol.
 */
const FALLBACK_PRIORITY = 2;
/** ETH_P_ALL in network order. */
const EVERY_PROTOCOL = 0x0300;

/** Identifies one of our programs. */
export interface Filter {
  readonly name: string;
  readonly programName: string;
  /**
   * The filter's tc handle. To move the filter to the front, a new copy is added before the old one
   * is removed, and the two need different handles. So the handle alternates between this number
   * and the next. Other tools count their handles from 1, and so stay clear of both.
   */
  readonly handle: number;
}
export const FENCE_FILTER: Filter = {
  name: 'holdfast',
  programName: 'holdfast_fence',
  handle: 0x4846,
};
export const RELAY_FILTER: Filter = {
  name: 'holdfast_relay',
  programName: 'holdfast_relay',
  handle: 0x4852,
};
export const RESPONDER_FILTER: Filter = {
  name: 'holdfast_svc',
  programName: 'holdfast_svc',
  handle: 0x4856,
};
/**
 * Our filters, in the order in which they should run. The newest filter runs first, so the
 * responder, which answers ARP and NDP for Service VIPs, gets to the front by being attached last.
 */
export const OUR_FILTERS: readonly Filter[] = [RESPONDER_FILTER, FENCE_FILTER, RELAY_FILTER];

export function predecessorsOf(filter: Filter): readonly Filter[] {
  return OUR_FILTERS.slice(0, OUR_FILTERS.indexOf(filter));
}

/** One direction of an interface. */
export interface Hook {
  readonly index: number;
  readonly direction: Direction;
}

interface Position {
  readonly priority: number;
  readonly handle: number;
}

export interface InstalledFilter extends Position {
  /** Which of our filters this is, or null if it belongs to other software. */
  readonly owner: Filter | null;
  /** The id of its eBPF program, if it has one. */
  readonly id: number | null;
}

export const DIRECTIONS: readonly Direction[] = ['ingress', 'egress'];

/**
 * Adds the `clsact` qdisc to the interface if it is missing. Adding it briefly drops all outgoing
 * traffic; see {@link removeIdleClsact}.
 */
export function addClsact(socket: NetlinkSocket, index: number): void {
  unless([Errno.EEXIST], () =>
    socket.acknowledge({
      type: RTM_NEWQDISC,
      flags: NLM_F_CREATE | NLM_F_EXCL,
      payload: Buffer.concat([
        trafficHeader(index, CLSACT_HANDLE, CLSACT_PARENT, 0),
        attribute(TCA_KIND, cString('clsact')),
      ]),
      what: 'add the clsact queueing discipline',
    }),
  );
}

/**
 * Installs the program ahead of all other software's filters, and replaces older copies of it
 * without a gap. If the program is already in place, nothing is written, because each change raises
 * a kernel event that makes the agent check the filters again.
 */
export function putFilter(
  socket: NetlinkSocket,
  hook: Hook,
  program: number,
  filter = FENCE_FILTER,
): void {
  const installed = listFilters(socket, hook);
  const [current, ...duplicates] = installed.filter(({ owner }) => owner === filter);
  for (const duplicate of duplicates) deleteFilter(socket, hook, duplicate);
  const write = (position: Position): void => writeFilter(socket, hook, position, program, filter);
  const insertFirst = (handle: number): boolean =>
    unless([Errno.EINVAL], () => write({ priority: FIRST_PRIORITY, handle }));

  if (current === undefined) {
    addClsact(socket, hook.index);
    refuseIngress(socket, hook.index);
    if (!insertFirst(filter.handle)) write({ priority: FALLBACK_PRIORITY, handle: filter.handle });
    return;
  }
  const isInOrder = installed
    .slice(0, installed.indexOf(current))
    .every(({ owner }) => owner !== null && predecessorsOf(filter).includes(owner));
  const freeHandle = current.handle === filter.handle ? filter.handle + 1 : filter.handle;
  if (!isInOrder && insertFirst(freeHandle)) deleteFilter(socket, hook, current);
  else if (current.id !== programId(program)) write(current);
}

/** Creates a filter, or atomically replaces the program of an existing one. */
function writeFilter(
  socket: NetlinkSocket,
  hook: Hook,
  position: Position,
  program: number,
  filter: Filter,
): void {
  const options = Buffer.concat([
    attribute(TCA_BPF_FD, u32(program)),
    attribute(TCA_BPF_NAME, cString(filter.name)),
    attribute(TCA_BPF_FLAGS, u32(DIRECT_ACTION)),
  ]);
  socket.acknowledge({
    type: RTM_NEWTFILTER,
    flags: NLM_F_CREATE | NLM_F_REPLACE,
    payload: Buffer.concat([
      filterHeader(hook, position),
      attribute(TCA_KIND, cString('bpf')),
      attribute(TCA_OPTIONS, options),
    ]),
    what: `add the ${hook.direction} filter ${filter.name}`,
  });
}

/**
 * Throws if the interface has no clsact qdisc after we tried to add one, which means that the
 * legacy `ingress` qdisc has taken its place. That qdisc would attach our egress filter to ingress,
 * where the filter would drop traffic from the VIP to this host.
 */
function refuseIngress(socket: NetlinkSocket, index: number): void {
  if (interfacesWithClsact(socket).includes(index)) return;
  throw new OperatingError({
    code: 'clsact-refused',
    message: 'the interface has an `ingress` qdisc, but the fence needs clsact',
    hint: 'replace it with a clsact qdisc, which accepts the same filters',
  });
}

/** The filters that every frame passes through (chain 0), in the order in which they run. */
export function listFilters(socket: NetlinkSocket, { index, direction }: Hook): InstalledFilter[] {
  return dumpFilters(socket, index, direction).flatMap(({ payload }) => {
    const attributes = decodeAttributes(payload.subarray(TCMSG_BYTES));
    if ((attributes.get(TCA_CHAIN)?.readUInt32LE(0) ?? 0) !== 0) return [];
    const isBpf = attributes.get(TCA_KIND)?.equals(cString('bpf')) === true;
    const options = decodeAttributes((isBpf && attributes.get(TCA_OPTIONS)) || Buffer.alloc(0));
    return {
      priority: payload.readUInt32LE(16) >>> 16,
      handle: payload.readUInt32LE(8),
      owner:
        OUR_FILTERS.find(({ name }) => options.get(TCA_BPF_NAME)?.equals(cString(name))) ?? null,
      id: options.get(TCA_BPF_ID)?.readUInt32LE(0) ?? null,
    };
  });
}

/**
 * Removes our filter. The qdisc stays, because removing it briefly drops all outgoing traffic; see
 * {@link removeIdleClsact}.
 */
export function removeFilters(
  socket: NetlinkSocket,
  index: number,
  filter = FENCE_FILTER,
  directions = DIRECTIONS,
): void {
  for (const direction of directions) {
    for (const installed of listFilters(socket, { index, direction })) {
      if (installed.owner === filter) deleteFilter(socket, { index, direction }, installed);
    }
  }
}

function deleteFilter(socket: NetlinkSocket, hook: Hook, position: Position): void {
  unless([Errno.ENOENT, Errno.ENODEV, Errno.EINVAL], () =>
    socket.acknowledge({
      type: RTM_DELTFILTER,
      payload: Buffer.concat([filterHeader(hook, position), attribute(TCA_KIND, cString('bpf'))]),
      what: `remove an ${hook.direction} filter`,
    }),
  );
}

/**
 * Removes the `clsact` qdisc if it has no filters, and returns whether it did. Adding or removing
 * the qdisc briefly drops all of the interface's outgoing traffic (qdisc_graft in
 * net/sched/sch_api.c), so this is not done every time that the agent stops.
 */
export function removeIdleClsact(socket: NetlinkSocket, index: number): boolean {
  const isInUse = (direction: Direction): boolean =>
    dumpFilters(socket, index, direction).length > 0;
  if (DIRECTIONS.some(isInUse)) return false;
  unless([Errno.ENOENT, Errno.ENODEV, Errno.EINVAL], () =>
    socket.acknowledge({
      type: RTM_DELQDISC,
      payload: trafficHeader(index, CLSACT_HANDLE, CLSACT_PARENT, 0),
      what: 'remove the empty clsact queueing discipline',
    }),
  );
  return true;
}

/** The interfaces that have a clsact qdisc, ours or not. */
export function interfacesWithClsact(socket: NetlinkSocket): number[] {
  const request = { type: RTM_GETQDISC, payload: trafficHeader(0, 0, 0, 0), what: 'list qdiscs' };
  const indexes: number[] = [];
  for (const { payload } of socket.dump(request)) {
    if (payload.length < TCMSG_BYTES) continue;
    const kind = decodeAttributes(payload.subarray(TCMSG_BYTES)).get(TCA_KIND);
    if (kind !== undefined && fromCString(kind) === 'clsact') indexes.push(payload.readInt32LE(4));
  }
  return indexes;
}

function dumpFilters(socket: NetlinkSocket, index: number, direction: Direction): NetlinkMessage[] {
  const payload = trafficHeader(index, 0, SIDES[direction], 0);
  const what = `list ${direction} filters`;
  return (
    socket
      .dump({ type: RTM_GETTFILTER, payload, what })
      .filter((message) => message.payload.length >= TCMSG_BYTES)
      // The kernel also lists an entry with handle 0 for a filter chain, even an empty one. Skip
      // it, because it is not a filter.
      .filter((message) => message.payload.readUInt32LE(8) !== 0)
  );
}

function filterHeader({ index, direction }: Hook, { priority, handle }: Position): Buffer {
  return trafficHeader(index, handle, SIDES[direction], (priority << 16) | EVERY_PROTOCOL);
}

function trafficHeader(index: number, handle: number, parent: number, info: number): Buffer {
  const header = Buffer.alloc(TCMSG_BYTES);
  header.writeInt32LE(index, 4);
  header.writeUInt32LE(handle >>> 0, 8);
  header.writeUInt32LE(parent >>> 0, 12);
  header.writeUInt32LE(info >>> 0, 16);
  return header;
}
