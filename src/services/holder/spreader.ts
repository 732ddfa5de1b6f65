/**
 * Supplies the kernel with what it needs to spread a VIP's connections over the nodes that have
 * pods. The packets themselves are handled by the *responder*, the eBPF program that answers for
 * Service VIPs. See docs/design/connections.md.
 *
 * Suppose that n1 holds a spread VIP whose pods run on n2 and n3. n1's responder hashes each new
 * connection to n2 or n3, according to the VIP's *plan*. It caches that choice as the connection's
 * *route*. If n1 dies and n2 becomes the holder, n2 has no routes. n2 then *searches*: it passes a
 * packet to one member after the other, until the member that has the connection keeps the packet.
 *
 * Every member maintains the plan of every spread VIP on its links, so that it is ready before it
 * becomes the holder. In each *round* of 200 ms, a member also broadcasts a *beacon*, which shows
 * that its responder can take part in a search, and checks which other members are alive.
 *
 * A *pass* computes the plans of all VIPs again. A member is *gone* once it has not answered for so
 * long that its connections are reset (peer.ts).
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { startSlices, type Work } from '../../base/slices.ts';
import { maySearch, pathBetween, subjectOf } from '../../cluster/state/link-test.ts';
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
import type { PoolInterfaces } from './pool-interfaces.ts';
import { RouteEpoch } from './route-epoch.ts';
import { SlotTables } from './spread-slots.ts';

const ROUND_MS: Millis = 200;
/**
 * After this many rounds without a beacon, the other members know that a host's beacons have ended.
 */
const PASSIVE_ROUNDS = 2;
/**
 * When a host's beacons end, the other members may have to probe it by ARP, and its replies count
 * against its switch port's ARP rate limit. So only this many members at the start of the member
 * list, and those that hold a spread VIP, probe at once. The others wait according to their
 * position in the list: a member with 6 others ahead of it waits 6 rounds.
 */
const PROMPT_MEMBERS = 4;
/**
 * A new holder waits at most this long for the VIP's plan, before it answers for the VIP anyway.
 */
const MAX_PREPARE_MS: Millis = 2_000;
/**
 * A node that has just got its first pod of a Service gets no connections for this long. Its
 * kube-proxy may learn of the pod a second later than Holdfast does, and would drop them.
 */
const WARM_UP_MS: Millis = 2_000;
/**
 * The responder does not notice when a connection ends without a FIN or a reset. So at this
 * interval, the agent removes from the responder's table each connection that has been idle for a
 * whole interval, and that conntrack no longer has.
 */
const IDLE_MS: Millis = 300_000;
/** The responder is attached again this often, in case other software has removed it. */
const ATTACH_EVERY_ROUNDS = 10;

export interface SpreaderDeps {
  readonly table: SpreadTable;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly holds: (address: string) => boolean;
  readonly lacksGrant: () => boolean;
  /** The members whose pods may be dead although their host still answers, as during a shutdown. */
  readonly avoidedIds?: () => readonly NodeId[];
  readonly clock: Clock;
  /**
   * Runs a step so that an error in it stops only the Service VIPs, and not the whole agent. The
   * clock already does that for timers, but not for code that continues after a promise.
   */
  readonly contain: (step: () => void) => void;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  /** A file that tells the next agent that this one was spreading, should this one be killed. */
  readonly marker?: SpreadMarker | undefined;
}

/** One of this host's links that has at least one spread VIP. */
interface SpreadLink {
  readonly members: LinkMembers;
  /** The rounds that have ended on this link; no longer counted once `isSettled` is set. */
  rounds: number;
  /**
   * Set for good once every other member has been heard or probed. No plan is made before that,
   * because it would leave out members that simply have not been heard yet.
   */
  isSettled: boolean;
  /** This host's beacon frame; null until the first beacon has been sent on this link. */
  beacon: Uint8Array | null;
  /** Caches {@link Spreader.#blockedMacs}. Reset to null whenever a VIP is updated. */
  blockedMacs: ReadonlySet<string> | null;
  /** The members' states as last written to the kernel, in JSON, to detect a change. */
  published: string;
  /** The MACs of the members that were written to the kernel as `gone`. */
  goneMacs: readonly string[];
}

/** One spread VIP. */
interface Entry {
  readonly peers: SpreadLink;
  readonly startedAt: Millis;
  /**
   * Whether the responder has been told of the connections to the VIP that this host already had
   * when spreading began. It needs them in order to keep their packets during a search. They are
   * copied from conntrack once, while the field goes from `unknown` through `loading` to `known`.
   */
  existing: 'unknown' | 'loading' | 'known';
  /** For each host with a pod, the time from which it may get connections; see `WARM_UP_MS`. */
  warmAt: ReadonlyMap<NodeId, Millis>;
  /**
   * The plan as last written to the kernel, in JSON, to detect a change. Empty before the first.
   */
  plan: string;
  /** Whether that plan sends connections to any other host. */
  hasOtherNodes: boolean;
  readonly routes: RouteEpoch;
}

function canServe({ joinsAs }: Member): boolean {
  return joinsAs !== 'witness';
}

/**
 * Invariants:
 *
 * - A VIP has a plan in the kernel only after the kernel has been given this host's existing
 *   connections to the VIP, or the attempt has failed.
 * - A plan always names at least one node for new connections. If no node with a pod is usable, the
 *   plan names this host.
 * - After {@link stop}, the kernel spreads no VIP.
 */
export class Spreader {
  readonly #deps: SpreaderDeps;
  /** By address. {@link #updateVip} adds and removes them as the cluster state changes. */
  readonly #entries = new Map<string, Entry>();
  /** By interface index. A link is added with its first VIP, and removed after its last. */
  readonly #links = new Map<number, SpreadLink>();
  readonly #slots: SlotTables;
  /** The cluster state, and the interfaces for each pool. {@link follow} sets both. */
  #state: ClusterState = emptyState;
  #places: PoolInterfaces;
  /** The results of `avoidedIds` and {@link #hungIds} at the end of the last round. */
  #avoided: readonly NodeId[] = [];
  #hung: readonly NodeId[] = [];
  /** Set when the plans must be computed again, and cleared when a pass over all VIPs begins. */
  #isOutdated = false;
  /** Set while such a pass runs. A pass yields after each VIP, so that other work can go on. */
  #isUpdating = false;
  /**
   * When the plans must next be computed again; the first round that ends after this time starts a
   * pass. Each pass resets the time to infinity, or to when a node with a new pod may first get
   * connections (`WARM_UP_MS`). 0 asks for a pass after the next round.
   */
  #updateAt: Millis = Number.POSITIVE_INFINITY;
  /** When idle connections are next compared with conntrack; 0 before the first round. */
  #expireAt: Millis = 0;
  /** Counts the rounds, for `ATTACH_EVERY_ROUNDS`. */
  #rounds = 0;
  /** Starts the next round. Set with the first link, and cleared by a round that finds no link. */
  #timer: Timer | null = null;
  /** {@link linger} sets `leaving`, which ends the beacons, and {@link stop} sets `stopped`. */
  #phase: 'running' | 'leaving' | 'stopped' = 'running';

  constructor(deps: SpreaderDeps, places: PoolInterfaces) {
    this.#deps = deps;
    this.#places = places;
    this.#slots = new SlotTables(deps.table.slotCount);
  }

  follow(state: ClusterState, places: PoolInterfaces): void {
    this.#state = state;
    this.#places = places;
    for (const { members } of this.#links.values()) members.followSuccessors(state.members);
    this.#update();
  }

  /**
   * Whether this host may start to answer for the VIP. Without a plan, the kernel drops the packets
   * of other nodes' connections, which then pause.
   */
  isReady(address: string): boolean {
    const entry = this.#entries.get(address);
    if (entry === undefined) return !this.#isUpdating || this.#vip(address) === undefined;
    return entry.plan !== '' || this.#deps.clock.now() - entry.startedAt > MAX_PREPARE_MS;
  }

  /**
   * Whether the member should get no new connections of this VIP, because it does not answer on the
   * VIP's link or may be booting. False while this host has not probed all members yet.
   */
  isSilent(address: string, id: NodeId): boolean {
    const peers = this.#entries.get(address)?.peers;
    if (id === this.#deps.selfId || peers?.isSettled !== true) return false;
    return peers.members.macOf(id) === null || peers.members.mayBeBooting(id);
  }

  counts(): readonly (ConnectionCounts & { readonly address: string })[] {
    const { table } = this.#deps;
    return [...this.#entries.keys()].map((address) => ({ address, ...table.counts(address) }));
  }

  /**
   * Call before the agent stops. Ends the beacons, and waits until the other members have noticed
   * that. Also waits until other hosts answer for the VIPs, because until then clients may still
   * send to this host the packets of other nodes' connections.
   */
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
    // Do not wait for the other members before this, because the host's own connections pause until
    // the kernel has been told of them.
    if (entry.existing === 'unknown') void this.#addExisting(address, entry);
    if (!peers.isSettled) this.#updateAt = 0;
    else if (entry.existing === 'known') this.#plan(vip, entry, link.mac);
  }

  async #addExisting(address: string, entry: Entry): Promise<void> {
    const { table, log } = this.#deps;
    entry.existing = 'loading';
    // If conntrack cannot be read, spreading goes on. Most of the existing connections are still
    // found, because their hash selects the same node as when they began.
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
    // If only a host's agent hangs, its pods serve, so that host is better than an avoided one.
    const running = live.filter(({ id }) => !this.#hung.includes(id));
    const warm = running.filter(({ id }) => (entry.warmAt.get(this.#hostOf(id)) ?? 0) <= now);
    const nodes = [warm, running, live, usable].find((it) => it.length > 0) ?? [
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
   * The ID that decides which new connections are hashed to a member. It is the first member ID
   * that the member's host had, so that the hash selects the same host after the ID has changed.
   *
   * That matters when a speaker is promoted to a voter, which changes its ID and restarts its
   * agent. A host without an agent keeps every packet that a search sends it. So if several hosts
   * have no agent, a search cannot tell which of them has a connection, and the connection survives
   * only if its hash still selects the right host.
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
    // Each host lists the members starting after itself, so that they do not all probe the same one
    // first.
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
        const [avoided, hung] = [this.#deps.avoidedIds?.() ?? [], this.#hungIds(others)];
        if (avoided.join() !== this.#avoided.join() || hung.join() !== this.#hung.join()) {
          this.#avoided = avoided;
          this.#hung = hung;
          this.#updateAt = 0;
        }
        if (changed.length > 0 || clock.now() >= this.#updateAt) this.#update();
        const delayMs = Math.max(0, startedAt + ROUND_MS - clock.now());
        this.#timer = this.#links.size > 0 ? clock.after(delayMs, () => this.#round()) : null;
      }),
    );
  }

  /**
   * The members whose host hangs. Such a host passes the Service probe, because its kernel accepts
   * connections for its pods. Every member looks, because a new holder could not find out in time:
   * that takes seconds, and is impossible once the hung agent's queue of connections is full.
   */
  #hungIds(others: readonly Member[]): readonly NodeId[] {
    const links = [...this.#links.values()];
    const ids = others.map(({ id }) => id);
    return ids.filter((id) => links.some(({ members }) => members.hangsWithoutBeacons(id)));
  }

  /** Discards a VIP's cached routes if another host may have held the VIP; see route-epoch.ts. */
  #expireRoutes(others: readonly Member[]): void {
    const { holds, lacksGrant } = this.#deps;
    const adopters = lacksGrant() ? others.map(({ id }) => id) : [];
    for (const [address, { peers, routes }] of this.#entries) {
      const isHeld = holds(address);
      const unheard = isHeld ? adopters.filter((id) => peers.members.macOf(id) === null) : [];
      if (routes.observe(isHeld, unheard)) this.#updateAt = 0;
    }
  }

  /**
   * Writes the other members' states to the kernel, after a round. Returns whether any has changed.
   */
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

  /**
   * Discards the link's cached routes when a member that was gone is back. That member may have
   * rebooted and lost its connections. A cached route would deliver their packets to it regardless,
   * whereas a search finds out that no member has them, and resets the clients.
   */
  #searchAfterReturn(link: SpreadLink, peers: readonly SpreadPeer[]): void {
    const before = link.goneMacs;
    link.goneMacs = peers.flatMap(({ mac, state }) => (state === 'gone' ? mac : []));
    if (before.every((mac) => link.goneMacs.includes(mac))) return;
    for (const entry of this.#entries.values()) if (entry.peers === link) entry.routes.expire();
  }

  /**
   * The MACs of the members that this host cannot forward packets to, according to the link
   * self-test, as behind an anti-spoofing filter. A search must skip them, because the network
   * would drop the packet on its way there, and the client would hang.
   */
  #blockedMacs(link: SpreadLink): ReadonlySet<string> {
    const vips = new Map<string, Allocation>();
    for (const [address, { peers }] of this.#entries) {
      const vip = peers === link ? this.#vip(address) : undefined;
      if (vip !== undefined) vips.set(subjectOf(vip), vip);
    }
    const { paths, members } = this.#state;
    const { selfId } = this.#deps;
    const all = [...vips.values()];
    // A member that is untested for one pool may serve another pool on the same link. So a member
    // without a failed test is skipped only if no pool may search it.
    const isBlocked = ({ id }: Member): boolean =>
      all.some((vip) => !pathBetween(paths, vip, selfId, id).carriesEstablished) ||
      (all.length > 0 && all.every((vip) => !maySearch(paths, vip, selfId, id)));
    return new Set(
      members
        .filter(canServe)
        .filter(isBlocked)
        .flatMap(({ macs }) => macs),
    );
  }

  /**
   * A beacon invites other holders to search this host. So the first beacon waits until all VIPs of
   * the link have a plan. Before that, the responder does not know this host's own connections, and
   * would deny having them.
   */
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

  /** Runs the code that follows a promise, unless the spreader has been stopped meanwhile. */
  #resume(step: () => void): void {
    if (this.#phase !== 'stopped') this.#deps.contain(step);
  }
}
