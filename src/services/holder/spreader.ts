/**
 * The holder of a spread VIP sends each connection to one of the nodes with an endpoint. This keeps
 * the responder, the eBPF program that does so, supplied with each VIP's *plan* (which hash slot
 * goes to which MAC) and with the state of the other members. Every member does that for every
 * spread VIP on its links, so that it is ready before it becomes the holder. A *beacon* is the
 * broadcast by which it shows that its responder runs. See docs/design/spread.md.
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { startSlices, type Work } from '../../base/slices.ts';
import { pathBetween, subjectOf } from '../../cluster/state/link-test.ts';
import { lacksReadyNode } from '../../cluster/state/ready-nodes.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { spreadNodes } from '../../cluster/state/spread.ts';
import {
  type ClusterState,
  emptyState,
  type Member,
  memberById,
} from '../../cluster/state/state.ts';
import { hostIdOf } from '../../cluster/state/succession.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink, Link } from '../../vip/ports.ts';
import type {
  ConnectionCounts,
  SpreadMarker,
  SpreadPeer,
  SpreadTable,
} from '../../vip/responder.ts';
import { untilAnsweredElsewhere } from './handover.ts';
import type { LinkMembers } from './link-members.ts';
import type { PoolPlaces } from './pool-places.ts';
import { RouteEpoch } from './route-epoch.ts';
import { SlotTables } from './spread-slots.ts';

const ROUND_MS: Millis = 200;
/** Rounds without a beacon after which the other members know that they have ended. */
const PASSIVE_ROUNDS = 2;
/** So many members may send ARP at once to a host whose beacons have ended, as may the holders. */
const PROMPT_MEMBERS = 4;
/** A claim waits no longer than this for the VIP's plan. */
const MAX_PREPARE_MS: Millis = 2_000;
/** kube-proxy learns of a node's first endpoint up to a second after the controller. */
const WARM_UP_MS: Millis = 2_000;
/** Connections that are idle this long are compared with conntrack, as often. */
const IDLE_MS: Millis = 300_000;
const ATTACH_EVERY_ROUNDS = 10;

export interface SpreaderDeps {
  readonly table: SpreadTable;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly holds: (address: string) => boolean;
  readonly lacksGrant: () => boolean;
  /** The members whose pods may be dead although their host answers, as in a shutdown. */
  readonly avoidedIds?: () => readonly NodeId[];
  readonly clock: Clock;
  /** Runs a step as the clock runs timers, so that its errors affect only Service VIPs. */
  readonly contain: (step: () => void) => void;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly marker?: SpreadMarker | undefined;
}

interface SpreadLink {
  readonly members: LinkMembers;
  rounds: number;
  /** Whether every live member has had time to be heard. */
  isSettled: boolean;
  /** Null until the first one is sent. */
  beacon: Uint8Array | null;
  /** Null when the state or the link's VIPs have changed. */
  blockedMacs: ReadonlySet<string> | null;
  /** Identifies the members in the kernel. */
  published: string;
  goneMacs: readonly string[];
}

interface Entry {
  readonly peers: SpreadLink;
  readonly startedAt: Millis;
  /** Whether the kernel knows the connections that this host accepted earlier. */
  existing: 'unknown' | 'loading' | 'known';
  /** By host, when it may get connections. */
  warmAt: ReadonlyMap<NodeId, Millis>;
  /** Identifies the plan in the kernel; empty for none. */
  plan: string;
  hasOtherNodes: boolean;
  readonly routes: RouteEpoch;
}

function canServe({ joinsAs }: Member): boolean {
  return joinsAs !== 'witness';
}

export class Spreader {
  readonly #deps: SpreaderDeps;
  readonly #entries = new Map<string, Entry>();
  /** By interface index. */
  readonly #links = new Map<number, SpreadLink>();
  readonly #slots: SlotTables;
  #state: ClusterState = emptyState;
  #places: PoolPlaces;
  #avoided: readonly NodeId[] = [];
  #isOutdated = false;
  #isUpdating = false;
  #updateAt: Millis = Number.POSITIVE_INFINITY;
  #expireAt: Millis = 0;
  #rounds = 0;
  #timer: Timer | null = null;
  #phase: 'running' | 'leaving' | 'stopped' = 'running';

  constructor(deps: SpreaderDeps, places: PoolPlaces) {
    this.#deps = deps;
    this.#places = places;
    this.#slots = new SlotTables(deps.table.slotCount);
  }

  follow(state: ClusterState, places: PoolPlaces): void {
    this.#state = state;
    this.#places = places;
    for (const { members } of this.#links.values()) members.followSuccessors(state.members);
    this.#update();
  }

  /** Whether claiming the VIP now resets no connection of another node. */
  isReady(address: string): boolean {
    const entry = this.#entries.get(address);
    if (entry === undefined) return !this.#isUpdating || this.#vip(address) === undefined;
    return entry.plan !== '' || this.#deps.clock.now() - entry.startedAt > MAX_PREPARE_MS;
  }

  /** False also if this host cannot tell. */
  isSilent(address: string, id: NodeId): boolean {
    const peers = this.#entries.get(address)?.peers;
    if (id === this.#deps.selfId || peers?.isSettled !== true) return false;
    return peers.members.macOf(id) === null || peers.members.mayBeBooting(id);
  }

  counts(): readonly (ConnectionCounts & { readonly address: string })[] {
    const { table } = this.#deps;
    return [...this.#entries.keys()].map((address) => ({ address, ...table.counts(address) }));
  }

  /** Before the agent stops: waits until neither clients nor members rely on this responder. */
  async linger(): Promise<void> {
    if (this.#entries.size === 0) return;
    this.#phase = 'leaving';
    const vips = [...this.#entries]
      .filter(([, { hasOtherNodes }]) => hasOtherNodes)
      .map(([address, { peers }]) => ({ address, interface: peers.members.link.name }));
    await Promise.all([
      untilAnsweredElsewhere(this.#deps, vips),
      sleep(this.#deps.clock, (PASSIVE_ROUNDS + 2) * ROUND_MS),
    ]);
  }

  stop(): void {
    this.#phase = 'stopped';
    this.#timer?.cancel();
    for (const address of this.#entries.keys()) this.#remove(address);
    this.#closeUnusedLinks();
  }

  #vip(address: string): Allocation | undefined {
    const vip = this.#state.services?.allocations.get(address);
    return vip?.spread && vip;
  }

  #update(): void {
    this.#isOutdated = true;
    if (!this.#isUpdating) startSlices(this.#deps.clock, this.#updating());
  }

  *#updating(): Work {
    this.#isUpdating = true;
    while (this.#isOutdated && this.#phase !== 'stopped') {
      this.#isOutdated = false;
      this.#updateAt = Number.POSITIVE_INFINITY;
      const before = this.#entries.size;
      const addresses = new Set(this.#entries.keys());
      for (const { address, spread } of this.#state.services?.allocations.values() ?? []) {
        if (spread !== undefined) addresses.add(address);
      }
      for (const address of addresses) {
        this.#updateVip(address);
        yield;
      }
      this.#closeUnusedLinks();
      if (this.#entries.size < before) startSlices(this.#deps.clock, this.#deps.table.prune());
    }
    this.#isUpdating = false;
  }

  #updateVip(address: string): void {
    const { clock, table, marker } = this.#deps;
    for (const peers of this.#links.values()) peers.blockedMacs = null;
    const vip = this.#phase === 'stopped' ? undefined : this.#vip(address);
    const name = vip && this.#places.place(address, vip.pool).interface;
    const link = this.#places.links.find((it) => it.name === name);
    const known = this.#entries.get(address)?.peers.members.link;
    if (known && (known.index !== link?.index || known.mac !== link.mac)) this.#remove(address);
    if (vip === undefined || link?.mac == null) return;

    let peers = this.#links.get(link.index);
    const members = this.#deps.membersOn(link);
    if (peers?.members !== members) {
      if (this.#links.size === 0) marker?.set(true);
      peers = {
        members,
        rounds: 0,
        isSettled: false,
        beacon: null,
        blockedMacs: null,
        published: '',
        goneMacs: [],
      };
      this.#links.set(link.index, peers);
      this.#timer ??= clock.after(0, () => this.#round());
    }
    let entry = this.#entries.get(address);
    if (entry === undefined) {
      table.track(address, { index: link.index, mac: link.mac });
      const warmAt = new Map(vip.spread?.nodes.map(({ id }) => [this.#hostOf(id), 0]));
      const fixed = { peers, startedAt: clock.now(), routes: new RouteEpoch() };
      entry = { ...fixed, warmAt, existing: 'unknown', plan: '', hasOtherNodes: false };
      this.#entries.set(address, entry);
    }
    if (entry.existing === 'known') this.#plan(vip, entry, link.mac);
    else if (!peers.isSettled) this.#updateAt = 0;
    else if (entry.existing === 'unknown') void this.#addExisting(address, entry);
  }

  async #addExisting(address: string, entry: Entry): Promise<void> {
    const { table, log } = this.#deps;
    entry.existing = 'loading';
    // After a failure, the hash still finds most of these connections.
    await table.addExisting(address).catch((error: unknown) => {
      log.warn('services.handover-failed', { address, reason: describeError(error) });
    });
    entry.existing = 'known';
    this.#resume(() => this.#updateVip(address));
  }

  #plan(vip: Allocation, entry: Entry, ownMac: string): void {
    const { clock, selfId, table } = this.#deps;
    const now = clock.now();
    const all = spreadNodes(this.#state, vip, (id) => this.isSilent(vip.address, id), selfId);
    const hosts = all.map(({ id }) => this.#hostOf(id));
    entry.warmAt = new Map(hosts.map((id) => [id, entry.warmAt.get(id) ?? now + WARM_UP_MS]));
    for (const at of entry.warmAt.values()) {
      if (at > now) this.#updateAt = Math.min(this.#updateAt, at);
    }
    const usable = all.filter(({ reason }) => reason === '');
    const live = usable.filter(({ id }) => !this.#avoided.includes(id));
    const warm = live.filter(({ id }) => (entry.warmAt.get(this.#hostOf(id)) ?? 0) <= now);
    const nodes = [warm, live, usable].find((it) => it.length > 0) ?? [
      { id: selfId, endpoints: 1 },
    ];
    const plan = {
      epoch: entry.routes.at(this.#state.services?.assignments.get(vip.address)?.index ?? 0),
      hasAffinity: vip.spread?.hasAffinity === true,
      macs: nodes.map(({ id }) => entry.peers.members.macOf(id) ?? ownMac),
    };
    const text = JSON.stringify([plan, nodes.map(({ endpoints }) => endpoints)]);
    if (text === entry.plan) return;
    const slots = this.#slots.of(nodes.map((node) => ({ ...node, id: this.#hostOf(node.id) })));
    table.setPlan(vip.address, { ...plan, slots });
    entry.plan = text;
    entry.hasOtherNodes = nodes.some(({ id }) => id !== selfId);
  }

  /**
   * While several hosts have no responder, only an unchanged hash finds their connections. So a
   * promotion, which gives the member a new ID, must not change it.
   */
  #hostOf(id: NodeId): NodeId {
    return hostIdOf(memberById(this.#state, id) ?? { id });
  }

  #remove(address: string): void {
    this.#entries.delete(address);
    this.#deps.table.untrack(address);
  }

  #closeUnusedLinks(): void {
    const used = new Set([...this.#entries.values()].map(({ peers }) => peers));
    for (const [index, peers] of this.#links) {
      if (used.has(peers)) continue;
      this.#links.delete(index);
      this.#deps.table.setPeers(index, []);
      if (this.#links.size === 0) this.#deps.marker?.set(false);
    }
  }

  #round(): void {
    const { clock, selfId, table } = this.#deps;
    const startedAt = clock.now();
    const all = this.#state.members.filter(canServe);
    // Each host begins with another member.
    const at = all.findIndex(({ id }) => id === selfId);
    const others = [...all.slice(at + 1), ...all.slice(0, Math.max(0, at))];
    const isPrompt = at < PROMPT_MEMBERS || [...this.#entries.keys()].some(this.#deps.holds);
    const checksProgram = ++this.#rounds % ATTACH_EVERY_ROUNDS === 0;
    const links = [...this.#links];
    const probes = links.map(([index, peers]) => {
      if (checksProgram) table.attach(index);
      this.#sendBeacon(peers);
      peers.members.readBeacons(others, (mac) => table.beaconsFrom(index, mac));
      return peers.members.check(others, isPrompt ? 0 : at * ROUND_MS);
    });
    if (startedAt >= this.#expireAt) void this.#expire();
    void Promise.all(probes).then(() =>
      this.#resume(() => {
        const changed = links.filter(
          ([index, peers]) => this.#links.get(index) === peers && this.#publish(peers, others),
        );
        this.#expireRoutes(others);
        const avoided = this.#deps.avoidedIds?.() ?? [];
        if (avoided.join() !== this.#avoided.join()) {
          this.#avoided = avoided;
          this.#updateAt = 0;
        }
        if (changed.length > 0 || clock.now() >= this.#updateAt) this.#update();
        const delayMs = Math.max(0, startedAt + ROUND_MS - clock.now());
        this.#timer = this.#links.size > 0 ? clock.after(delayMs, () => this.#round()) : null;
      }),
    );
  }

  #expireRoutes(others: readonly Member[]): void {
    const { holds, lacksGrant } = this.#deps;
    const adopters = lacksGrant() ? others.map(({ id }) => id) : [];
    for (const [address, { peers, routes }] of this.#entries) {
      const isHeld = holds(address);
      const unheard = isHeld ? adopters.filter((id) => peers.members.macOf(id) === null) : [];
      if (routes.observe(isHeld, unheard)) this.#updateAt = 0;
    }
  }

  /** Updates the kernel's members at the end of a round. Returns whether anything changed. */
  #publish(link: SpreadLink, others: readonly Member[]): boolean {
    link.blockedMacs ??= this.#blockedMacs(link);
    const blocked = link.blockedMacs;
    const peers = link.members
      .spreadPeers(others, (id) => lacksReadyNode(this.#state, id))
      .map((peer): SpreadPeer => (blocked.has(peer.mac) ? { ...peer, state: 'unheard' } : peer));
    const macs = others.map(({ id }) => link.members.macOf(id));
    link.isSettled ||= ++link.rounds > PASSIVE_ROUNDS && !macs.includes(undefined);
    const text = JSON.stringify([peers, macs.map(String)]);
    if (text === link.published) return false;
    link.published = text;
    this.#deps.table.setPeers(link.members.link.index, peers);
    this.#searchAfterReturn(link, peers);
    return true;
  }

  /** A cached route delivers unconditionally, and a member that was gone may have rebooted. */
  #searchAfterReturn(link: SpreadLink, peers: readonly SpreadPeer[]): void {
    const before = link.goneMacs;
    link.goneMacs = peers.flatMap(({ mac, state }) => (state === 'gone' ? mac : []));
    if (before.every((mac) => link.goneMacs.includes(mac))) return;
    for (const entry of this.#entries.values()) if (entry.peers === link) entry.routes.expire();
  }

  /** A search that went to one of these members would end there, and its client would hang. */
  #blockedMacs(link: SpreadLink): ReadonlySet<string> {
    const vips = new Map<string, Allocation>();
    for (const [address, { peers }] of this.#entries) {
      const vip = peers === link ? this.#vip(address) : undefined;
      if (vip !== undefined) vips.set(subjectOf(vip), vip);
    }
    const { paths, members } = this.#state;
    const isBlocked = ({ id }: Member): boolean =>
      [...vips.values()].some(
        (vip) => !pathBetween(paths, vip, this.#deps.selfId, id).carriesEstablished,
      );
    return new Set(
      members
        .filter(canServe)
        .filter(isBlocked)
        .flatMap(({ macs }) => macs),
    );
  }

  /** The first one waits until the responder knows all connections on the link. */
  #sendBeacon(peers: SpreadLink): void {
    const { name, mac } = peers.members.link;
    if (this.#phase !== 'running' || mac === null) return;
    const isPending = (entry: Entry): boolean => entry.peers === peers && entry.plan === '';
    if (peers.beacon === null && [...this.#entries.values()].some(isPending)) return;
    peers.beacon ??= this.#deps.table.beacon(mac);
    this.#deps.link.send(name, peers.beacon);
  }

  async #expire(): Promise<void> {
    const { clock, table, log } = this.#deps;
    const isFirst = this.#expireAt === 0;
    this.#expireAt = clock.now() + IDLE_MS;
    if (isFirst) return;
    try {
      const removal = await table.findEnded(IDLE_MS);
      this.#resume(() => startSlices(clock, removal));
    } catch (error) {
      log.warn('services.expiry-failed', { reason: describeError(error) });
    }
  }

  /** Continues after a promise. */
  #resume(step: () => void): void {
    if (this.#phase !== 'stopped') this.#deps.contain(step);
  }
}
