/**
 * Loads the relay program (relay.bpf.c), fills its maps and attaches it to the VIPs' interfaces. It
 * stays attached when the agent exits, so that the local backend keeps its connections. The next
 * agent replaces it.
 *
 * The program hashes each connection to a *slot*, and each slot has an *order* of members. The
 * holder offers a packet to the members in that order, until one accepts it. A member whose backend
 * does not serve the connection *declines*, and returns the packet.
 */

import { defined } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import { atOnce, mapping, type Work } from '../../base/slices.ts';
import type { RelayMember as PlannedMember } from '../../lb/ports.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { Attachment, linksWithProgram } from '../bpf/attachment.ts';
import { macKey } from '../bpf/fence-program.ts';
import { relocate } from '../bpf/loader.ts';
import {
  addToMap,
  deleteFromMap,
  fillArray,
  loadClassifier,
  lookUpMap,
  updateMap,
} from '../bpf/syscall.ts';
import type { Endpoint } from '../netlink/conntrack.ts';
import { u32 } from '../netlink/message.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { RELAY_FILTER } from '../netlink/traffic-control.ts';
import { monotonicNow } from '../process/clock.ts';
import { relayEgressProgram, relayProgram } from './gen/relay.ts';
import { Handshakes } from './handshakes.ts';
import {
  ADOPTED_FLOW,
  decodeProbe,
  encodeFrontend,
  encodeNextHop,
  encodeNotRelayed,
  encodeOrders,
  encodeProbe,
  encodeSender,
  endpointKey,
  type FrontendEntry,
  FrontendFlag,
  flowKey,
  ORDER_LENGTH,
  type ProbeCounts,
  SizeOf,
  SLOTS,
  sourceKey,
} from './layout.ts';
import {
  createRelayMaps,
  FRONTENDS_MAX,
  MEMBERS_MAX,
  ORDER_TABLE_CAPACITY,
  ORDER_TABLES_MAX,
} from './maps.ts';

export type RelayMember = Pick<
  PlannedMember,
  'address' | 'fresh' | 'isReserve' | 'alive' | 'isLast' | 'macs'
>;

/** A frontend: one VIP and port. */
export interface RelayEnd extends Endpoint {
  /** The members that serve this frontend. There are at most {@link ORDER_LENGTH}. */
  readonly members: readonly RelayMember[];
  /** The order of each slot, as positions in `members`. */
  readonly orders: readonly (readonly number[])[];
  /**
   * This host's own backend: its position in `members`, its port, and the address that it had
   * before its address last changed.
   */
  readonly own: {
    readonly place: number;
    readonly port: number;
    readonly former: string | null;
  } | null;
  /** A combination of {@link FrontendFlag}. */
  readonly flags: number;
  readonly allowedSources?: readonly string[] | undefined;
}

/**
 * The holder offers a packet to one member after another. If their order changes meanwhile, the
 * packet can skip the member that serves its connection. Such packets are expected for this long
 * after a change. The time is long because a paused virtual machine returns its queued packets only
 * when it resumes.
 */
const REORDER_MS: Millis = SILENCE_GRACE_MS;

export class Relay {
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);
  readonly #maps = createRelayMaps();
  readonly #cells: Fd;
  readonly #now: () => Millis;
  readonly #attachment: Attachment;
  readonly #egress = new Attachment({
    filter: RELAY_FILTER,
    direction: 'egress',
    load: () => loadClassifier(relocate(relayEgressProgram, {}), RELAY_FILTER.programName),
  });
  readonly handshakes = new Handshakes(this.#maps);
  /** The number that identifies each member in the maps, by its address. */
  readonly #numbers = new Map<string, number>();
  /** The index of each table of orders, by its contents. */
  readonly #orderTables = new Map<string, number>();
  /** A copy of the kernel's map of frontends, keyed by {@link idOf}. */
  readonly #frontends = new Map<string, FrontendEntry>();
  #nextGeneration = 0;
  /** The keys in the kernel's map of allowed source subnets, by frontend and subnet. */
  readonly #sources = new Map<string, Buffer>();
  /** A copy of the kernel's map `members`. */
  #macs: ReadonlyMap<string, Buffer> = new Map();
  /**
   * The indexes of the interfaces to which the program is attached. Null before the first call of
   * {@link set}.
   */
  #links: ReadonlySet<number> | null = null;

  /**
   * @param cells the fence's map with the lease deadline
   * @param now reads the program's clock
   * @throws OperatingError if the kernel refuses the program
   */
  constructor(cells: Fd, now: () => Millis = monotonicNow) {
    this.#cells = cells;
    this.#now = now;
    const load = (): Fd => this.load();
    this.#attachment = new Attachment({ filter: RELAY_FILTER, direction: 'ingress', load });
  }

  /** Loads a copy of the program that uses this relay's maps. */
  load(): Fd {
    const code = relocate(relayProgram, { ...this.#maps, cells: this.#cells });
    return loadClassifier(code, RELAY_FILTER.programName);
  }

  /**
   * Replaces the configuration in the eBPF maps. The program keeps running meanwhile, so an entry
   * is added before anything refers to it, and removed only after nothing refers to it any more.
   *
   * @param macs the members' MAC addresses
   * @param links the indexes of the VIPs' interfaces
   * @param formerMacs the MAC addresses of removed members that are still offered packets
   */
  set(
    frontends: readonly RelayEnd[],
    macs: ReadonlySet<string>,
    links: ReadonlySet<number>,
    formerMacs: readonly string[] = [],
  ): void {
    atOnce(this.setting(frontends, macs, links, formerMacs));
  }

  /** Like {@link set}, but can be interrupted. Calls must not overlap. */
  *setting(
    frontends: readonly RelayEnd[],
    macs: ReadonlySet<string>,
    links: ReadonlySet<number>,
    formerMacs: readonly string[] = [],
  ): Work {
    const senders = this.#sendersOf(frontends, macs, formerMacs);
    for (const [mac, value] of senders) {
      if (!this.#macs.get(mac)?.equals(value)) updateMap(this.#maps.members, macKey(mac), value);
    }
    const sources = new Set((yield* mapping(frontends, (each) => this.#addSources(each))).flat());
    const tables = new Set<string>();
    const encoded = new Map<RelayEnd['orders'], { members: string; table: string }>();
    for (const frontend of frontends) {
      const numbers = frontend.members.map(({ address }) => this.#numberOf(address));
      const [known, members] = [encoded.get(frontend.orders), numbers.join()];
      const table =
        known?.members === members
          ? known.table
          : encodeOrders(frontend.orders, numbers).toString('latin1');
      encoded.set(frontend.orders, { members, table });
      tables.add(table);
      if (tables.size > ORDER_TABLES_MAX) throw full(ORDER_TABLES_MAX, 'groups of members');
      this.#put(frontend, this.#entryOf(frontend, this.#firstSlotOf(table)));
      yield;
    }
    const backends = frontends.flatMap((frontend) =>
      frontend.members.map(({ address }) => ({
        frontend: { address: frontend.address, port: frontend.port },
        member: address,
        number: this.#numberOf(address),
      })),
    );
    this.handshakes.set(backends);
    yield;
    this.#attachTo(links);

    const ids = new Set(frontends.map(idOf));
    for (const id of this.#frontends.keys()) {
      if (!ids.has(id)) deleteFromMap(this.#maps.frontends, Buffer.from(id, 'hex'));
    }
    for (const mac of this.#macs.keys()) {
      if (!senders.has(mac)) deleteFromMap(this.#maps.members, macKey(mac));
    }
    for (const [id, key] of this.#sources) {
      if (!sources.has(id)) deleteFromMap(this.#maps.sources, key);
    }
    keepOnly(this.#sources, sources);
    keepOnly(this.#frontends, ids);
    keepOnly(this.#numbers, new Set(backends.map(({ member }) => member)));
    keepOnly(this.#orderTables, tables);
    this.#macs = senders;
  }

  /**
   * Tells the program that this connection belongs to this host's backend. That is needed if
   * conntrack has changed the connection's source port, because the program then cannot find its
   * socket.
   */
  adopt(frontend: Endpoint, client: Endpoint): void {
    addToMap(this.#maps.remapped, flowKey(frontend, client), ADOPTED_FLOW);
  }

  /**
   * Tells the program not to relay this connection, because another data path has opened it and
   * still serves it.
   */
  leave(frontend: Endpoint, client: Endpoint): void {
    const entry = this.#frontends.get(idOf(frontend));
    if (entry === undefined) return;
    updateMap(this.#maps.exceptions, flowKey(frontend, client), encodeNotRelayed(entry.generation));
  }

  /**
   * Forgets the connections that {@link leave} left to other data paths. Call it after they have
   * ended, because a new connection may reuse a client's port and must be relayed.
   */
  forgetLeft(frontend: Endpoint): void {
    const entry = this.#frontends.get(idOf(frontend));
    if (entry === undefined) return;
    const isActive = (entry.flags & FrontendFlag.active) !== 0;
    const flags = isActive ? entry.flags & ~FrontendFlag.mixed : entry.flags;
    this.#put(frontend, { ...entry, flags, generation: this.#nextGeneration++ });
  }

  /**
   * Tells the program which packet to treat as the self-test's probe (forward_probe in
   * relay.bpf.c), and resets the probe's counters to zero.
   */
  armProbe(member: string, sequence: number, acknowledges: number): void {
    updateMap(this.#maps.probes, u32(0), encodeProbe(member, sequence, acknowledges));
  }

  probeCounts(): ProbeCounts {
    const probe = Buffer.alloc(SizeOf.probe);
    lookUpMap(this.#maps.probes, u32(0), probe);
    return decodeProbe(probe);
  }

  /**
   * Whether the program is attached to the interface, and runs before all programs of other
   * software.
   */
  stands(index: number): boolean {
    return this.#attachment.runsFirst(index);
  }

  /** The contents of the kernel's map `members`, by MAC. */
  #sendersOf(
    frontends: readonly RelayEnd[],
    macs: ReadonlySet<string>,
    formerMacs: readonly string[],
  ): ReadonlyMap<string, Buffer> {
    const members = frontends.flatMap((frontend) => frontend.members);
    const senderOf = (mac: string): Buffer => {
      const own = members.filter((member) => member.macs?.includes(mac));
      const numbers = own.map(({ address }) => this.#numberOf(address));
      return encodeSender(macs.has(mac), numbers);
    };
    return new Map([...macs, ...formerMacs].map((mac) => [mac, senderOf(mac)]));
  }

  /**
   * Writes those of the frontend's allowed source subnets that are not in the kernel's map yet.
   * Returns the IDs of all its subnets.
   */
  #addSources(frontend: RelayEnd): readonly string[] {
    return (frontend.allowedSources ?? []).map((subnet) => {
      const id = `${frontend.address} ${frontend.port} ${subnet}`;
      if (this.#sources.has(id)) return id;
      const key = sourceKey(frontend, subnet);
      updateMap(this.#maps.sources, key, u32(1));
      this.#sources.set(id, key);
      return id;
    });
  }

  #attachTo(links: ReadonlySet<number>): void {
    const both = [this.#egress, this.#attachment];
    for (const index of links) for (const each of both) each.attach(index);
    // On the first call, ask the kernel where a relay program is attached, so that those of a
    // previous agent are detached too.
    for (const index of this.#links ?? linksWithProgram(this.#socket, RELAY_FILTER)) {
      if (!links.has(index)) for (const each of both) each.detach(index);
    }
    this.#links = new Set(links);
  }

  #entryOf(frontend: RelayEnd, firstSlot: number): FrontendEntry {
    const { members, own, flags } = frontend;
    const known = this.#frontends.get(idOf(frontend));
    if (known === undefined && this.#frontends.size >= FRONTENDS_MAX) {
      throw full(FRONTENDS_MAX, 'frontends');
    }
    const numberOf = ({ address }: RelayMember): number => this.#numberOf(address);
    const alive = members.filter((member) => member.alive).map(numberOf);
    const gone = members.filter((member) => !member.alive && member.isLast).map(numberOf);
    const entry = {
      firstSlot,
      flags: frontend.allowedSources === undefined ? flags : flags | FrontendFlag.restricted,
      accepting: members.filter(({ fresh }) => fresh).map(numberOf),
      reserve: members.filter(({ isReserve }) => isReserve).map(numberOf),
      alive,
      reorderedUntil: known ? this.#reorderedUntil(known, { firstSlot, alive }, gone) : 0,
      generation: known?.generation ?? this.#nextGeneration++,
    };
    if (own === null) return { ...entry, local: null };
    const { address } = defined(members[own.place], 'the local member');
    const local = { member: this.#numberOf(address), address, port: own.port, former: own.former };
    return { ...entry, local };
  }

  /**
   * If all members decline a packet, its client is normally reset. Just after the members' order
   * has changed, however, the packet may only have skipped the member that serves it. This returns
   * the time until which that is possible.
   *
   * @param gone the members that are no longer alive and were last in every order
   */
  #reorderedUntil(
    before: FrontendEntry,
    { firstSlot, alive }: Pick<FrontendEntry, 'firstSlot' | 'alive'>,
    gone: readonly number[],
  ): Millis {
    const remaining = before.alive.filter((number) => !gone.includes(number));
    const isReordered = before.firstSlot !== firstSlot || !sameData(remaining, alive);
    if (isReordered) return this.#now() + REORDER_MS;
    // Removing a member from the end of an order moves no other member, so no packet can skip its
    // backend. The removed member's clients must now get their reset without delay.
    return remaining.length < before.alive.length ? 0 : before.reorderedUntil;
  }

  #put(frontend: Endpoint, entry: FrontendEntry): void {
    updateMap(this.#maps.frontends, endpointKey(frontend), encodeFrontend(entry));
    this.#frontends.set(idOf(frontend), entry);
  }

  /**
   * The number that identifies a member in the maps. For a new member, this assigns a number and
   * stores the member's address as its next hop.
   */
  #numberOf(address: string): number {
    const known = this.#numbers.get(address);
    if (known !== undefined) return known;
    const number = lowestUnused(this.#numbers, MEMBERS_MAX, 'members');
    updateMap(this.#maps.hops, u32(number), encodeNextHop(address));
    this.#numbers.set(address, number);
    return number;
  }

  /**
   * The position of a table of orders in the kernel's map. A table that is not there yet is stored
   * first.
   */
  #firstSlotOf(table: string): number {
    const known = this.#orderTables.get(table);
    if (known !== undefined) return known * SLOTS;
    const index = lowestUnused(this.#orderTables, ORDER_TABLE_CAPACITY, 'groups of members');
    fillArray(this.#maps.orders, index * SLOTS, Buffer.from(table, 'latin1'), ORDER_LENGTH);
    this.#orderTables.set(table, index);
    return index * SLOTS;
  }
}

function idOf(frontend: Endpoint): string {
  return endpointKey(frontend).toString('hex');
}

function lowestUnused(taken: ReadonlyMap<string, number>, max: number, what: string): number {
  const numbers = new Set(taken.values());
  for (let number = 0; number < max; number++) if (!numbers.has(number)) return number;
  throw full(max, what);
}

function full(max: number, what: string): OperatingError {
  return new OperatingError({
    code: 'relay-full',
    message: `the relay supports at most ${max} ${what}`,
    hint: 'set `dataPath: nftables` on some frontends',
  });
}

function keepOnly(known: Map<string, unknown>, wanted: ReadonlySet<string>): void {
  for (const key of known.keys()) if (!wanted.has(key)) known.delete(key);
}
