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
 *
 * This file schedules the rounds and the passes. spread-vip.ts makes a plan, and spread-link.ts
 * does the work of a round on one link.
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { startSlices, type Work } from '../../base/slices.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Link } from '../../vip/ports.ts';
import type { ConnectionCounts, SpreadMarker, SpreadState } from '../../vip/responder.ts';
import { untilAnsweredElsewhere } from './linger.ts';
import type { LinkMembers } from './link-members.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import { canServe, PASSIVE_ROUNDS, SpreadLink, type SpreadLinkDeps } from './spread-link.ts';
import { SlotTables } from './spread-slots.ts';
import { SpreadVip } from './spread-vip.ts';

const ROUND_MS: Millis = 200;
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
 * The responder does not notice when a connection ends without a FIN or a reset. So at this
 * interval, the agent removes from the responder's table each connection that has been idle for a
 * whole interval, and that conntrack no longer has.
 */
const IDLE_MS: Millis = 300_000;
/** The responder is attached again this often, in case other software has removed it. */
const ATTACH_EVERY_ROUNDS = 10;

export interface SpreaderDeps extends SpreadLinkDeps {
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
  /** A file that tells the next agent that this one was spreading, should this one be killed. */
  readonly marker?: SpreadMarker | undefined;
}

interface Entry {
  readonly vip: SpreadVip;
  readonly peers: SpreadLink;
}

/**
 * Invariants:
 *
 * - A VIP has a plan in the kernel only after the kernel has been given this host's existing
 *   connections to the VIP, or the attempt has failed.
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
   * connections (spread-vip.ts). 0 asks for a pass after the next round.
   */
  #updateAt: Millis = Number.POSITIVE_INFINITY;
  /** When idle connections are next compared with conntrack; 0 before the first round. */
  #expireAt: Millis = 0;
  /** Counts the rounds, for `ATTACH_EVERY_ROUNDS`. */
  #rounds = 0;
  /** Starts the next round. Set with the first link, and cleared by a round that finds no link. */
  #timer: Timer | null = null;
  /** What the marker was last set to. */
  #marked: SpreadState = 'none';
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
    return entry.vip.hasPlan() || this.#deps.clock.now() - entry.vip.startedAt > MAX_PREPARE_MS;
  }

  /** {@link SpreadLink.isSilent} for the VIP's link. */
  isSilent(address: string, id: NodeId): boolean {
    return this.#entries.get(address)?.peers.isSilent(id) === true;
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
      .filter(([, { vip }]) => vip.hasOtherNodes)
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
    const { clock, table } = this.#deps;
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
      peers = new SpreadLink(this.#deps, members);
      this.#links.set(link.index, peers);
      this.#timer ??= clock.after(0, () => this.#round());
    }
    let entry = this.#entries.get(address);
    if (entry === undefined) {
      table.track(address, { index: link.index, mac: link.mac });
      entry = { vip: new SpreadVip(this.#deps, vip, this.#state), peers };
      peers.vips.add(entry.vip);
      this.#entries.set(address, entry);
    }
    // Do not wait for the other members before this, because the host's own connections pause until
    // the kernel has been told of them.
    if (entry.vip.existing === 'unknown') void this.#addExisting(entry.vip);
    if (!peers.isSettled) this.#updateAt = 0;
    else if (entry.vip.existing === 'known') this.#plan(vip, entry, link.mac);
  }

  async #addExisting(vip: SpreadVip): Promise<void> {
    const { address } = vip;
    const { table, log } = this.#deps;
    vip.existing = 'loading';
    // If conntrack cannot be read, spreading goes on. Most of the existing connections are still
    // found, because their hash selects the same node as when they began.
    await table.addExisting(address).catch((error: unknown) => {
      log.warn('services.handover-failed', { address, reason: describeError(error) });
    });
    vip.existing = 'known';
    this.#resume(() => this.#updateVip(address));
  }

  #plan(allocation: Allocation, { vip, peers }: Entry, ownMac: string): void {
    const nextAt = vip.plan(allocation, {
      state: this.#state,
      slots: this.#slots,
      isSilent: (id) => peers.isSilent(id),
      macOf: (id) => peers.members.macOf(id) ?? ownMac,
      avoidedIds: this.#avoided,
      hungIds: this.#hung,
    });
    this.#updateAt = Math.min(this.#updateAt, nextAt);
  }

  #remove(address: string): void {
    const entry = this.#entries.get(address);
    entry?.peers.vips.delete(entry.vip);
    this.#entries.delete(address);
    this.#deps.table.untrack(address);
  }

  #closeUnusedLinks(): void {
    for (const [index, peers] of this.#links) {
      if (peers.vips.size > 0) continue;
      this.#links.delete(index);
      this.#deps.table.setPeers(index, []);
    }
    this.#updateMarker();
  }

  #updateMarker(): void {
    let state: SpreadState = 'none';
    if (this.#links.size > 0) state = this.#hasFencedVip() ? 'fencing' : 'spreading';
    if (state !== this.#marked) this.#deps.marker?.set(state);
    this.#marked = state;
  }

  /** Whether this host may hold an unspread VIP whose traffic is dropped when the grant ends. */
  #hasFencedVip(): boolean {
    const { spec, services } = this.#state;
    const releasing = spec.pools?.filter(({ onQuorumLoss }) => onQuorumLoss !== 'keep') ?? [];
    if (services === undefined || releasing.length === 0) return false;
    const pools = new Map(releasing.map((it) => [it.name, it]));
    return [...services.allocations.values()].some(({ address, pool: name, spread }) => {
      const pool = pools.get(name);
      if (pool === undefined || spread !== undefined) return false;
      return pool.ecmp === true || services.assignments.get(address)?.owner === this.#deps.selfId;
    });
  }

  #round(): void {
    const { clock, selfId, table, lacksGrant } = this.#deps;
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
      if (this.#phase === 'running') peers.sendBeacon();
      peers.members.readBeacons(others, (mac) => table.beaconsFrom(index, mac), lacksGrant());
      return peers.members.probes.check(others, isPrompt ? 0 : at * ROUND_MS);
    });
    if (startedAt >= this.#expireAt) void this.#expire();
    void Promise.all(probes).then(() =>
      this.#resume(() => {
        const changed = links.filter(
          ([index, peers]) =>
            this.#links.get(index) === peers && peers.publish(this.#state, others),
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
    for (const [address, { peers, vip }] of this.#entries) {
      const isHeld = holds(address);
      const unheard = isHeld ? adopters.filter((id) => peers.members.macOf(id) === null) : [];
      if (vip.routes.observe(isHeld, unheard)) this.#updateAt = 0;
    }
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
