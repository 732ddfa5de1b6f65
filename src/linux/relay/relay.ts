/**
 * The relay of this host: what the program (program.ts) is to know, kept in the kernel's maps, and
 * its place on the VIPs' links. It stays when its agent ends, so that the connections of this
 * host's server go on; the next agent puts its own in the same place.
 */
import { assert, defined } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import { ipFamily, mappedIp, parseIp } from '../../base/ip.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { MEMBER_KEY_BYTES, macKey } from '../bpf/fence-program.ts';
import {
  createMap,
  deleteFromMap,
  fillArray,
  loadFittingClassifier,
  type MapShape,
  MapType,
  programId,
  updateMap,
} from '../bpf/syscall.ts';
import type { Endpoint } from '../netlink/conntrack.ts';
import { u32 } from '../netlink/message.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  filterProgramId,
  interfacesWithClsact,
  putFilter,
  RELAY_FILTER,
  removeFilters,
} from '../netlink/traffic-control.ts';
import {
  END_BYTES,
  END_KEY_BYTES,
  End,
  EndFlag,
  FLOW_BYTES,
  HOP_BYTES,
  NOBODY,
  ORDER_LENGTH,
  type RelayMaps,
  SLOT_BITS,
} from './layout.ts';
import { relayProgram } from './program.ts';

export const SLOTS = 2 ** SLOT_BITS;
const ENDS_MAX = 256;
const MEMBERS_MAX = 32;
const MACS_MAX = 256;
/** Connections by other paths, of which the least recently heard is forgotten. */
const OTHERS_MAX = 16_384;
/** Orders at the same time: frontends with the same members share one. */
const ORDERS_MAX = 32;
/** All may change at once, and the new ones stand before the old ones go. */
const ORDER_PLACES = 2 * ORDERS_MAX;
/** linux/socket.h */
const AF_INET = 2;
const AF_INET6 = 10;

export interface RelayMember {
  readonly address: string;
  /** May be given new connections; may have old ones. */
  readonly fresh: boolean;
  readonly alive: boolean;
}

/** One VIP and port. */
export interface RelayEnd {
  readonly address: string;
  readonly port: number;
  /** At most {@link ORDER_LENGTH}. */
  readonly members: readonly RelayMember[];
  /** For each slot the members' places in the list. */
  readonly orders: readonly (readonly number[])[];
  /** This host's own server: its place in the list, its port, and the address it had before. */
  readonly own: {
    readonly place: number;
    readonly port: number;
    readonly former: string | null;
  } | null;
  /** Of `EndFlag`. */
  readonly flags: number;
}

export class Relay {
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);
  readonly #maps: Readonly<Record<Exclude<keyof RelayMaps, 'cells'>, Fd>>;
  readonly #program: Fd;
  readonly #id: number;
  /** Each member's number, as long as it is in some order. */
  readonly #numbers = new Map<string, number>();
  /** Where which orders stand. */
  readonly #orders = new Map<string, number>();
  /** What the kernel knows of each VIP and port, by its key. */
  readonly #ends = new Map<string, Buffer>();
  /** No VIP and port has had it yet: what is remembered by a former number is forgotten. */
  #nextNumber = 0;
  #macs: ReadonlySet<string> = new Set();
  /** Null until it has been said for the first time. */
  #links: ReadonlySet<number> | null = null;

  /**
   * @param cells the fence's map with the deadline
   * @throws OperatingError where the kernel or the capabilities do not allow it
   */
  constructor(cells: Fd) {
    const { hash, array, recentlyUsed } = MapType;
    this.#maps = {
      ends: newMap('ends', hash, [END_KEY_BYTES, END_BYTES, ENDS_MAX]),
      orders: newMap('orders', array, [4, ORDER_LENGTH, ORDER_PLACES * SLOTS]),
      hops: newMap('hops', array, [4, HOP_BYTES, MEMBERS_MAX]),
      members: newMap('macs', hash, [MEMBER_KEY_BYTES, 4, MACS_MAX]),
      others: newMap('others', recentlyUsed, [FLOW_BYTES, 4, OTHERS_MAX]),
    };
    this.#program = loadFittingClassifier(
      (buffers) => relayProgram({ ...this.#maps, cells }, buffers),
      RELAY_FILTER.name,
    );
    this.#id = programId(this.#program);
  }

  /**
   * Makes exactly this stand: what is new before what leads there, and what is old after it.
   *
   * @param macs of the members
   * @param links by their index, those that carry these VIPs
   */
  set(ends: readonly RelayEnd[], macs: ReadonlySet<string>, links: ReadonlySet<number>): void {
    for (const mac of macs) {
      if (!this.#macs.has(mac)) updateMap(this.#maps.members, macKey(mac), u32(1));
    }
    const orders = new Set<string>();
    const keys = new Set<string>();
    for (const end of ends) {
      const numbers = end.members.map(({ address }) => this.#numberOf(address));
      const order = encodeOrders(end, numbers);
      orders.add(order);
      if (orders.size > ORDERS_MAX) throw full(ORDERS_MAX, 'groups of members');
      const key = endKey(end);
      this.#put(key, encodeEnd(end, numbers, [this.#placeOf(order), this.#numberFor(key)]));
      keys.add(key.toString('hex'));
    }
    for (const index of links) {
      if (this.stands(index)) continue;
      putFilter(this.#socket, { index, direction: 'ingress' }, this.#program, RELAY_FILTER);
    }
    // The first time, a former agent's programs are looked for.
    for (const index of this.#links ?? interfacesWithClsact(this.#socket)) {
      if (!links.has(index)) removeFilters(this.#socket, index, RELAY_FILTER);
    }
    for (const key of this.#ends.keys()) {
      if (!keys.has(key)) deleteFromMap(this.#maps.ends, Buffer.from(key, 'hex'));
    }
    keepOnly(this.#ends, keys);
    for (const mac of this.#macs) {
      if (!macs.has(mac)) deleteFromMap(this.#maps.members, macKey(mac));
    }
    const members = new Set(ends.flatMap((end) => end.members.map(({ address }) => address)));
    keepOnly(this.#numbers, members);
    keepOnly(this.#orders, orders);
    [this.#macs, this.#links] = [new Set(macs), new Set(links)];
  }

  /** Leaves a connection that came by another path to that one. */
  leave({ address, port }: Pick<RelayEnd, 'address' | 'port'>, client: Endpoint): void {
    const end = this.#ends.get(endKey({ address, port }).toString('hex'));
    if (end === undefined) return;
    const flow = Buffer.alloc(FLOW_BYTES);
    flow.set(defined(mappedIp(client.address), `address ${client.address}`));
    flow.writeUInt16BE(client.port, 16);
    flow.writeUInt16BE(port, 18);
    flow.writeUInt32LE(end.readUInt32LE(End.number), 20);
    updateMap(this.#maps.others, flow, u32(1));
  }

  /** Connections by other paths have ended: the same clients may have others here or elsewhere. */
  forgetLeft({ address, port }: Pick<RelayEnd, 'address' | 'port'>): void {
    const key = endKey({ address, port });
    const end = this.#ends.get(key.toString('hex'));
    if (end === undefined) return;
    const flags = end.readUInt32LE(End.flags);
    end.writeUInt32LE(this.#nextNumber++, End.number);
    if ((flags & EndFlag.leads) !== 0) end.writeUInt32LE(flags & ~EndFlag.mixed, End.flags);
    this.#put(key, end);
  }

  /** Whether a program of ours is in its place on this link. */
  stands(index: number): boolean {
    if (this.#links?.has(index) !== true) return false;
    return filterProgramId(this.#socket, index, 'ingress', RELAY_FILTER) === this.#id;
  }

  #put(key: Buffer, end: Buffer): void {
    updateMap(this.#maps.ends, key, end);
    this.#ends.set(key.toString('hex'), end);
  }

  #numberFor(key: Buffer): number {
    const known = this.#ends.get(key.toString('hex'));
    if (known !== undefined) return known.readUInt32LE(End.number);
    if (this.#ends.size >= ENDS_MAX) throw full(ENDS_MAX, 'frontends');
    return this.#nextNumber++;
  }

  /** The member's number; its way is in the kernel. */
  #numberOf(address: string): number {
    const known = this.#numbers.get(address);
    if (known !== undefined) return known;
    const number = unused(this.#numbers, MEMBERS_MAX, 'members');
    updateMap(this.#maps.hops, u32(number), encodeHop(address));
    this.#numbers.set(address, number);
    return number;
  }

  /** The first slot of these orders, which are in the kernel. */
  #placeOf(orders: string): number {
    const known = this.#orders.get(orders);
    if (known !== undefined) return known * SLOTS;
    const place = unused(this.#orders, ORDER_PLACES, 'groups of members');
    const bytes = Buffer.from(orders, 'latin1');
    fillArray(this.#maps.orders, place * SLOTS, bytes, ORDER_LENGTH);
    this.#orders.set(orders, place);
    return place * SLOTS;
  }
}

function newMap(
  name: string,
  type: MapShape['type'],
  [keyBytes, valueBytes, maxEntries]: readonly [number, number, number],
): Fd {
  return createMap({ name: `holdfast_${name}`, type, keyBytes, valueBytes, maxEntries });
}

/** The lowest number that none of these has. */
function unused(taken: ReadonlyMap<string, number>, max: number, what: string): number {
  const numbers = new Set(taken.values());
  for (let number = 0; number < max; number++) if (!numbers.has(number)) return number;
  throw full(max, what);
}

function full(max: number, what: string): OperatingError {
  return new OperatingError({
    code: 'relay-full',
    message: `the relay has room for ${max} ${what}`,
    hint: 'ask for dataPath nftables on some frontends',
  });
}

function keepOnly(known: Map<string, unknown>, wanted: ReadonlySet<string>): void {
  for (const key of known.keys()) if (!wanted.has(key)) known.delete(key);
}

/** For each slot the numbers of the members, and NOBODY to the end. */
function encodeOrders({ orders }: RelayEnd, numbers: readonly number[]): string {
  const bytes = Buffer.alloc(SLOTS * ORDER_LENGTH, NOBODY);
  for (const [slot, order] of orders.entries()) {
    assert(order.length <= ORDER_LENGTH, 'more members than an order has room for');
    for (const [at, place] of order.entries()) {
      bytes[slot * ORDER_LENGTH + at] = defined(numbers[place], 'a member of the order');
    }
  }
  return bytes.toString('latin1');
}

function encodeEnd(
  { members, own, flags }: RelayEnd,
  numbers: readonly number[],
  [firstSlot, number]: readonly [number, number],
): Buffer {
  const bitsOf = (which: 'fresh' | 'alive'): number =>
    members.reduce((bits, member, at) => bits + (member[which] ? 2 ** (numbers[at] ?? 0) : 0), 0);
  const value = Buffer.alloc(END_BYTES);
  value.writeUInt32LE(firstSlot, End.slots);
  value.writeUInt32LE(flags, End.flags);
  value.writeUInt32LE(bitsOf('fresh'), End.fresh);
  value.writeUInt32LE(bitsOf('alive'), End.alive);
  value.writeUInt32LE(own === null ? NOBODY : (numbers[own.place] ?? NOBODY), End.self);
  value.writeUInt32LE(number, End.number);
  if (own === null) return value;
  const address = members[own.place]?.address ?? '';
  value.writeUInt16BE(own.port, End.port);
  value.set(defined(mappedIp(address), `address ${address}`), End.address);
  if (own.former !== null) {
    value.set(defined(mappedIp(own.former), `address ${own.former}`), End.former);
  }
  return value;
}

/** Address and port in network order, as in the packet. */
function endKey({ address, port }: Pick<RelayEnd, 'address' | 'port'>): Buffer {
  const key = Buffer.alloc(END_KEY_BYTES);
  key.set(defined(mappedIp(address), `address ${address}`));
  key.writeUInt16BE(port, 16);
  return key;
}

/** struct bpf_redir_neigh: the family, and the neighbour's address. */
function encodeHop(address: string): Buffer {
  const hop = Buffer.alloc(HOP_BYTES);
  hop.writeUInt32LE(ipFamily(address) === 4 ? AF_INET : AF_INET6);
  hop.set(defined(parseIp(address), `address ${address}`), 4);
  return hop;
}

/** Takes the relay off every link; the names of those that had one. */
export function removeRelay(socket: NetlinkSocket): string[] {
  const names = new Map(listLinks(socket).map((link) => [link.index, link.name]));
  return interfacesWithClsact(socket)
    .filter((index) => filterProgramId(socket, index, 'ingress', RELAY_FILTER) !== null)
    .map((index) => {
      removeFilters(socket, index, RELAY_FILTER);
      return `relay on ${names.get(index)}`;
    });
}
