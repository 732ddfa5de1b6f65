/**
 * The agent's side of handover.h, the eBPF code that passes a Service VIP's packet to another
 * member if this host does not serve its connection. Two features use that code. In connection
 * handover, the packet travels along a *ring* of the VIP's former holders. With `spread`, the code
 * *searches* for the connection by asking one member after another.
 *
 * This file maintains the eBPF maps. It also copies this host's own connections from conntrack, and
 * from Cilium if that runs here, into the map `flows`. The code then knows which packets to keep.
 */
import { defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { ipFamily, mappedBytes } from '../../base/ip.ts';
import { atOnce, nextTurn, type Work } from '../../base/slices.ts';
import type {
  ConnectionCounts,
  HandoverLink,
  HandoverTable,
  NextHops,
} from '../../vip/responder.ts';
import { KEY_BYTES, macKey } from '../bpf/fence-program.ts';
import { FRAGMENTS } from '../bpf/fragments.ts';
import {
  addToMap,
  createMap,
  deleteFromMap,
  lookUpMap,
  type MapShape,
  MapType,
  readMap,
  replaceInMap,
  updateMap,
} from '../bpf/syscall.ts';
import { Errno, unless } from '../libc.ts';
import { type Connection, Conntrack, type Endpoint } from '../netlink/conntrack.ts';
import { u32 } from '../netlink/message.ts';
import { monotonicNow, rawNow } from '../process/clock.ts';
import { type CiliumConnection, CiliumConnections } from './cilium-connections.ts';

const HANDOVERS: MapShape = {
  type: MapType.hash,
  name: 'holdfast_moved',
  keyBytes: KEY_BYTES,
  valueBytes: 112,
  maxEntries: 4_352,
  growsOnDemand: true,
};
const FLOWS: MapShape = {
  type: MapType.hash,
  name: 'holdfast_flows',
  keyBytes: 2 * KEY_BYTES + 8,
  valueBytes: 8,
  maxEntries: 131_072,
  growsOnDemand: true,
};
const RECENT: MapShape = {
  ...FLOWS,
  type: MapType.recentlyUsed,
  name: 'holdfast_recent',
  maxEntries: 16_384,
  growsOnDemand: false,
};

/** Offsets in struct handover. */
const [OPENED, CLOSED] = [96, 104];
/** MIN_TTL + MAX_HOPS in handover.h: the lowest TTL of a packet that no member has passed on. */
const CLIENT_TTL = 16;
/** The unit of time in `flows`. */
const TICK_MS: Millis = 2 ** 30 / 1e6;
const KEYS_PER_TURN = 2_048;
/** The most connections that are copied into `flows`. The rest of it is left for new ones. */
const MAX_COPIES = 0.75 * FLOWS.maxEntries;

/** What conntrack and Cilium tell of a connection. */
type Listed = Pick<Connection, 'client' | 'to' | 'answers' | 'state' | 'isAnswered'> &
  (Pick<Connection, 'secondsLeft'> | Pick<CiliumConnection, 'lifetime'>);

interface Tracked {
  readonly id: number;
  readonly link: HandoverLink;
  readonly isSpread: boolean;
  /**
   * Connections that the agent has added to `flows` and removed from it. Those that the eBPF
   * program adds and removes are counted in the kernel.
   */
  added: number;
  removed: number;
  /** The connections that the agent has copied into `flows`, and may drop if there are too many. */
  readonly copies: { readonly key: string; readonly recency: number }[];
}

export class EbpfHandovers implements HandoverTable {
  readonly maps = {
    handovers: createMap(HANDOVERS),
    flows: createMap(FLOWS),
    recent: createMap(RECENT),
    fragments: createMap({ ...FRAGMENTS, name: 'holdfast_frags' }),
  };
  readonly #attach: (index: number) => void;
  readonly #egressVips: () => ReadonlySet<string>;
  readonly #tracked = new Map<string, Tracked>();
  readonly #cilium = new CiliumConnections();
  #conntrack: Conntrack | null = null;
  #lastId = 0;
  #copiesMade = 0;

  /**
   * @param attach attaches the responder, the eBPF program that contains this code, to an interface
   */
  constructor(attach: (index: number) => void, egressVips: () => ReadonlySet<string>) {
    this.#attach = attach;
    this.#egressVips = egressVips;
  }

  track(address: string, link: HandoverLink, isSpread = false): void {
    const tracked = { id: ++this.#lastId, link, isSpread, added: 0, removed: 0, copies: [] };
    this.#attach(link.index);
    updateMap(this.maps.handovers, mappedBytes(address), entryOf(tracked));
    this.#tracked.set(address, tracked);
  }

  async hasConnections(address: string): Promise<boolean> {
    let isOpen = false;
    await this.#listInbound(address, ({ state, isAnswered }) => {
      // Only answered connections count. A stray packet of a connection that this host has lost
      // also creates a conntrack entry, but gets no answer.
      isOpen ||= state === 'open' && isAnswered;
    });
    return isOpen;
  }

  async addExisting(address: string): Promise<void> {
    const tracked = defined(this.#tracked.get(address), `the handover of ${address}`);
    let failure: unknown = null;
    await this.#list([address], (connection, key) => {
      if (connection.state !== 'open' || failure !== null) return;
      if (this.#tracked.get(address) !== tracked) return;
      try {
        if (!addToMap(this.maps.flows, key, u64(tracked.id))) {
          if (this.#flow(key).readUInt32LE(0) === tracked.id) return;
          updateMap(this.maps.flows, key, u64(tracked.id));
        }
        tracked.added++;
        tracked.copies.push({ key: key.toString('latin1'), recency: recencyOf(connection) });
        if (++this.#copiesMade % KEYS_PER_TURN === 0) this.#dropExcess();
      } catch (error) {
        // Save the error, and throw it only after the conntrack dump has ended. Throwing here would
        // also end the dump for the other VIPs that share it.
        failure = error;
      }
    });
    if (failure !== null) throw failure;
  }

  /**
   * Many listed connections may have ended: Cilium keeps for hours those that a server has reset,
   * and conntrack keeps for a day those whose client has vanished. Their copies would fill `flows`,
   * which ends the handover of every VIP. So the VIP with the most copies loses those that have
   * been idle for longest. A copy stays if a packet of its connection has arrived since.
   */
  #dropExcess(): void {
    const all = [...this.#tracked.values()];
    while (all.reduce((sum, { copies }) => sum + copies.length, 0) > MAX_COPIES) {
      const { id, copies } = all.reduce((a, b) => (b.copies.length > a.copies.length ? b : a));
      copies.sort((a, b) => a.recency - b.recency);
      const oldest = copies.splice(0, Math.ceil(copies.length / 48));
      atOnce(this.#remove(oldest.map(({ key }) => [Buffer.from(key, 'latin1'), u64(id)])));
    }
  }

  forward(address: string, hops: NextHops | null): boolean {
    const tracked = defined(this.#tracked.get(address), `the handover of ${address}`);
    return replaceInMap(this.maps.handovers, mappedBytes(address), entryOf(tracked, hops));
  }

  /**
   * Stops tracking a VIP's connections for one purpose: for `spread` if `isSpread` is true, and
   * otherwise for connection handover. If the VIP is by now tracked for the other purpose, nothing
   * changes.
   */
  untrack(address: string, isSpread = false): void {
    if (this.#tracked.get(address)?.isSpread !== isSpread) return;
    this.#tracked.delete(address);
    unless([Errno.ENOENT], () => deleteFromMap(this.maps.handovers, mappedBytes(address)));
  }

  *prune(): Work {
    const ids = new Set([...this.#tracked.values()].map(({ id }) => id));
    const isStale = (values: Buffer, at: number): boolean => !ids.has(values.readUInt32LE(at));
    yield* this.#remove(readMap(this.maps.flows, FLOWS, isStale));
  }

  counts(address: string): ConnectionCounts {
    const { added = 0, removed = 0 } = this.#tracked.get(address) ?? {};
    const value = Buffer.alloc(HANDOVERS.valueBytes);
    unless([Errno.ENOENT], () => lookUpMap(this.maps.handovers, mappedBytes(address), value));
    const totalConnections = value.readUIntLE(OPENED, 6) + added;
    const ended = value.readUIntLE(CLOSED, 6) + removed;
    return { connections: Math.max(0, totalConnections - ended), totalConnections };
  }

  async findEnded(idleMs: Millis, isSpread = false): Promise<Work> {
    const vips = new Map(
      [...this.#tracked].flatMap(([address, tracked]) =>
        tracked.isSpread === isSpread ? [[tracked.id, address]] : [],
      ),
    );
    if (vips.size === 0) return this.#remove([]);
    const before = (monotonicNow() - idleMs) / TICK_MS;
    const isIdle = (values: Buffer, at: number): boolean =>
      vips.has(values.readUInt32LE(at)) && values.readUInt32LE(at + 4) <= before;
    const idle = new Map<string, readonly [Buffer, Buffer]>();
    const addresses = new Set<string>();
    for (const entry of readMap(this.maps.flows, FLOWS, isIdle)) {
      if (idle.size % KEYS_PER_TURN === 0) await nextTurn();
      idle.set(entry[0].toString('latin1'), entry);
      addresses.add(defined(vips.get(entry[1].readUInt32LE(0)), 'a VIP'));
    }
    const translated = new Set<string | undefined>();
    const keepOpen = (connection: Listed, key: Buffer): void => {
      const { to, answers } = connection;
      if (answers.address !== to.address) translated.add(to.address);
      if (connection.state === 'open') idle.delete(key.toString('latin1'));
    };
    await this.#list([...addresses], keepOpen);
    // These idle connections were not listed. They may still be open: some service proxies do not
    // use conntrack, and Cilium forgets a connection after about two idle hours. For a VIP with
    // `spread`, removing an open one from the map is harmless, because the search finds it again by
    // its hash. In a handover, its packets would be passed on to other members and it would be
    // reset. So there it is removed only if conntrack has NAT entries for the VIP, which shows that
    // the proxy does use conntrack.
    const hasEnded = ([, value]: readonly [Buffer, Buffer]): boolean =>
      isSpread || translated.has(vips.get(value.readUInt32LE(0)));
    return this.#remove([...idle.values()].filter(hasEnded));
  }

  /**
   * Visits the TCP connections to the VIPs, each with its key in `flows`. For a VIP that pods use
   * as their source address (egress), it also visits the connections from that VIP.
   */
  async #list(
    addresses: readonly string[],
    visit: (connection: Listed, key: Buffer) => void,
  ): Promise<void> {
    this.#conntrack ??= new Conntrack();
    const conntrack = this.#conntrack;
    const inbound = (it: Listed): void => visit(it, flowOf(it.client, it.to));
    await Promise.all(addresses.map((address) => this.#listInbound(address, inbound)));
    const sources = this.#egressVips().intersection(new Set(addresses));
    const isOutbound = ({ returnsTo }: Connection, protocol: string): boolean =>
      protocol === 'tcp' && sources.has(returnsTo.address);
    for (const family of new Set([...sources].flatMap((it) => ipFamily(it) ?? []))) {
      for (const it of await conntrack.find(family, 'answered', isOutbound))
        visit(it, flowOf(it.answers, it.returnsTo));
    }
  }

  async #listInbound(address: string, visit: (connection: Listed) => void): Promise<void> {
    this.#conntrack ??= new Conntrack();
    await Promise.all([
      this.#conntrack.to(address, 'tcp', visit),
      this.#cilium.to(address, (it) => visit({ ...it, answers: it.to, state: 'open' })),
    ]);
  }

  *#remove(entries: Iterable<readonly [Buffer, Buffer]>): Work {
    const byId = new Map([...this.#tracked.values()].map((it) => [it.id, it]));
    for (const [key, value] of entries) {
      // Delete the entry only if it is unchanged. The eBPF program may have recorded a new packet
      // in it since the map was read, in which case the connection is still in use.
      const isRemoved =
        this.#flow(key).equals(value) &&
        unless([Errno.ENOENT], () => deleteFromMap(this.maps.flows, key));
      const tracked = byId.get(value.readUInt32LE(0));
      if (isRemoved && tracked !== undefined) tracked.removed++;
      yield;
    }
  }

  /** A connection's value in `flows`; all zeros if it has none. */
  #flow(key: Buffer): Buffer {
    const value = Buffer.alloc(FLOWS.valueBytes);
    unless([Errno.ENOENT], () => lookUpMap(this.maps.flows, key, value));
    return value;
  }
}

/**
 * Larger for a connection that has had a packet more recently, because each packet restarts the
 * entry's timeout. But conntrack shortens that timeout to 300 s while data awaits its ACK, as on
 * the busiest connections. The timeouts of opening and closing connections are 120 s at most.
 */
function recencyOf(connection: Listed): number {
  if ('lifetime' in connection) return connection.lifetime;
  const { isAnswered, secondsLeft } = connection;
  return isAnswered && secondsLeft > 120 && secondsLeft <= 300 ? Infinity : secondsLeft;
}

/** struct handover. `hops` is absent until the next hop has been chosen. */
function entryOf({ id, link, isSpread }: Tracked, hops?: NextHops | null): Buffer {
  const { next, second, exception } = hops ?? {};
  const keyOf = (mac: string | null | undefined): Uint8Array => macKey(mac ?? '');
  const ttlOf = (made: number | undefined): Buffer =>
    u64(made === undefined ? 0 : CLIENT_TTL - made);
  const fields = [
    u64(id),
    u64(link.index),
    ...[link.mac, next, second].map(keyOf),
    ttlOf(exception?.maxHops),
    keyOf(exception?.from?.host),
    ttlOf(exception?.from?.maxHops),
    keyOf(exception?.to),
    exception === undefined ? u64(0) : kernelTimeOf(exception.until),
    ...[isSpread, hops !== undefined].map((flag) => u64(Number(flag))),
  ];
  return Buffer.concat(fields, HANDOVERS.valueBytes);
}

/** Converts a time on the agent's clock to one of `bpf_ktime_get_ns`. */
function kernelTimeOf(time: Millis): Buffer {
  const milliseconds = Math.max(0, monotonicNow() + time - rawNow());
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64LE(BigInt(Math.round(milliseconds * 1e6)));
  return bytes;
}

/** struct flow */
function flowOf(client: Endpoint, to: Endpoint): Buffer {
  const ports = Buffer.alloc(8);
  ports.writeUInt16BE(client.port, 0);
  ports.writeUInt16BE(to.port, 2);
  return Buffer.concat([mappedBytes(client.address), mappedBytes(to.address), ports]);
}

export function u64(value: number): Buffer {
  return Buffer.concat([u32(value)], 8);
}
