/**
 * Keeps TCP connections alive after a Service VIP has moved. See "Connection handover" in
 * docs/design/connections.md.
 *
 * Suppose that a VIP moves from n1 to n2. Clients now send all packets to n2, but their open
 * connections exist only on n1, and n2 would reset them. So n2's kernel keeps a *table* of the
 * connections that began on n2, and forwards all other TCP packets to n1. If the VIP moves on to
 * n3, then n3 forwards to n2, and n2 forwards to n1. These hosts are the VIP's *ring* (ring.ts).
 * This file decides to which *next hop* this host forwards, and skips hosts that have died.
 *
 * - The *owner* is the member that the log assigns the VIP to. The log also has a *record* of each
 *   recent *former owner*.
 * - To *claim* a VIP is to start answering for it. To *adopt* a VIP is to claim it without a
 *   leader, which leaves no record in the log.
 * - A host is skipped while it is *gone*, which is from the end of its *grace* (grace.ts).
 *   silent-states.ts says when a former owner is *abandoned*, and so leaves the ring for good.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { startSlices } from '../../base/slices.ts';
import {
  type FormerOwner,
  FRESH_MOVE_MS,
  isFailover,
  isFreshFailover,
  isRecent,
} from '../../cluster/state/former-owners.ts';
import { isLeaving } from '../../cluster/state/kubernetes.ts';
import { pathBetween } from '../../cluster/state/link-test.ts';
import { votes } from '../../cluster/state/roles.ts';
import {
  type ClusterState,
  emptyState,
  type Member,
  memberById,
} from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink, Link } from '../../vip/ports.ts';
import type { HandoverTable, NextHops } from '../../vip/responder.ts';
import type { VipRole } from './grace.ts';
import { untilAnsweredElsewhere } from './linger.ts';
import type { LinkMembers } from './link-members.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import { Reordering } from './reordering.ts';
import { areSameHops, nextHopsOf, type RingPosition, ringOf, withUnrecorded } from './ring.ts';
import { type FormerEvent, type FormerState, nextFormerState } from './silent-states.ts';

/** How often this host pings the other hosts of its rings while they answer. */
const PROBE_EVERY_MS: Millis = 500;
/** How often this host pings them while one is silent, so that a dead host is skipped on time. */
const PROBE_SILENT_MS: Millis = 200;
/** How long a former owner is silent or hangs before the event `expired` or `hung`. */
const ABANDON_AFTER_MS: Millis = 40_000;
/**
 * Each host ends a handover by its own clock. If a host in the middle of a ring left the ring
 * before the holder stopped forwarding to it, that host would reset the connections of the hosts
 * behind it. So a host stays in the ring this much longer than its own record lasts.
 */
const OUTSTAY_MS: Millis = 300_000;
/**
 * A new holder waits at most this long for its table, and then claims the VIP for the sake of new
 * connections. The older ones pause until the table is complete.
 */
const MAX_PREPARE_MS: Millis = 1_000;

export interface ConnectionHandoverDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly table: HandoverTable;
  readonly link: AnnounceLink;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly holds: (address: string) => boolean;
  /** Whether this host has adopted the VIP, and so holds it without an assignment. */
  readonly hasAdopted: (address: string) => boolean;
  /** Whether this host has lost contact with the other members' agents. */
  readonly isCutOff?: () => boolean;
}

/** This host's part in the ring of one VIP. It exists while the kernel has a table for the VIP. */
interface Ring {
  readonly link: Link;
  readonly startedAt: Millis;
  position: RingPosition;
  readonly reordering: Reordering;
  /** Those of the ring's other hosts that have given the VIP up in a planned move. */
  released: readonly NodeId[];
  /**
   * Whether the table has all of this host's own connections. False at first if the host may have
   * served the VIP before, and set once those connections have been copied from conntrack.
   */
  isComplete: boolean;
  /**
   * Where the kernel forwards the packets of unknown connections. Null while it delivers them
   * locally. Undefined until the table is complete, while the kernel drops those that come from
   * clients. Only `#steer` changes this.
   */
  next: NextHops | null | undefined;
  /**
   * Set for good if conntrack could not be read, or the table is full. Nothing is forwarded then.
   */
  hasFailed: boolean;
}

/**
 * Invariants:
 *
 * - The kernel has a table for exactly the VIPs in `#rings`.
 * - The kernel forwards a VIP's packets only once its table is complete. Otherwise this host would
 *   forward its own connections, and another host would reset them.
 * - The next hop is another member, never this host.
 * - A VIP that is spread or in ECMP mode has no ring.
 */
export class ConnectionHandover {
  readonly #deps: ConnectionHandoverDeps;
  /** By address. {@link #update} adds and removes them, and {@link stop} removes all. */
  readonly #rings = new Map<string, Ring>();
  /**
   * By address, a member that has served the VIP although the log has no record of that. This is
   * another member that was heard answering for the VIP, or this host itself if it has adopted the
   * VIP. Set by {@link #addUnrecorded}. Cleared when this host leaves the ring, when that member
   * becomes the owner, and by {@link #complete} if forwarding to that member would be unsafe.
   */
  readonly #displaced = new Map<string, FormerOwner>();
  /**
   * The state of each record's host, from when this agent first sees the record. A record from
   * before the agent's start counts as `released`. A new record of the same host starts afresh.
   */
  readonly #states = new WeakMap<FormerOwner, FormerState>();
  /** The cluster state, and the interfaces for each pool. {@link follow} sets both. */
  #state: ClusterState = emptyState;
  #places: PoolInterfaces;
  /** Starts the next round of probes. Set by {@link #steer}, and cleared when a round begins. */
  #timer: Timer | null = null;
  /** The background job that frees the kernel's connections of VIPs that no longer have a ring. */
  #pruning: Timer | null = null;
  /** Set while a round of probes is under way, so that no second round begins. */
  #isProbing = false;
  /** Set for good by {@link stop}. Work that was waiting for a promise is then dropped. */
  #isStopped = false;

  constructor(deps: ConnectionHandoverDeps, places: PoolInterfaces) {
    this.#deps = deps;
    this.#places = places;
  }

  /**
   * Updates all rings. Call after each change of the cluster state or of this host's interfaces.
   */
  follow(state: ClusterState, places = this.#places): void {
    const isFirst = this.#state === emptyState;
    if (state.services?.formerOwners !== this.#state.services?.formerOwners)
      this.#noteFailovers(state, isFirst);
    this.#state = state;
    this.#places = places;
    const moved = state.services?.formerOwners?.keys() ?? [];
    const before = [...this.#rings];
    for (const [address] of before) this.#update(address, false);
    if (before.some(([address, ring]) => this.#rings.get(address) !== ring)) this.#prune();
    for (const address of moved) if (!this.#rings.has(address)) this.#update(address, isFirst);
    this.#steer();
  }

  #noteFailovers({ services }: ClusterState, isFirst: boolean): void {
    const { clock } = this.#deps;
    for (const owners of services?.formerOwners?.values() ?? []) {
      for (const former of owners) {
        const hasFailed = !isFirst && isFailover(former, clock.wallNow());
        if (!this.#states.has(former)) this.#states.set(former, hasFailed ? 'failed' : 'released');
      }
    }
  }

  /**
   * Call when another member answers for a VIP that this host holds or is about to claim. That
   * member has served the VIP without a grant and may have connections, so it joins the ring.
   */
  displace(address: string, mac: string): void {
    const id = this.#state.members.find(({ macs }) => macs.includes(mac))?.id;
    // If this host holds the VIP and already has a ring for it, the member with this MAC is not
    // added. That member may not be forwarding the VIP's packets at all. Placed ahead of a former
    // owner, it would then reset the former owner's connections instead of passing them on.
    const isInUse = this.#deps.holds(address) && this.#rings.has(address);
    if (id !== undefined && !isInUse) this.#addUnrecorded(address, id);
  }

  /**
   * Call before this host claims a VIP without a leader. The owner may only be pausing, so this
   * host puts itself ahead of the owner in the ring, and forwards the owner's connections.
   */
  adopt(address: string): void {
    const { selfId } = this.#deps;
    const owner = this.#state.services?.assignments.get(address)?.owner;
    if (owner !== selfId) this.#addUnrecorded(address, selfId);
  }

  #addUnrecorded(address: string, id: NodeId): void {
    const record = { id, releasedWallMs: this.#deps.clock.wallNow() };
    this.#displaced.set(address, record);
    this.#states.set(record, id === this.#deps.selfId ? 'adopted' : 'released');
    this.#update(address, true);
    this.#steer([address]);
  }

  /**
   * Whether this host may claim the VIP now. A claim before the kernel forwards to the next hop
   * would make open connections pause. True also if waiting longer would not help.
   */
  isReady(address: string): boolean {
    const ring = this.#rings.get(address);
    if (ring === undefined || ring.hasFailed) return true;
    if (this.#deps.clock.now() - ring.startedAt > MAX_PREPARE_MS) return true;
    // A probe may just have found another next hop, which the kernel has not been given yet.
    return areSameHops(ring.next, this.#nextHops(address, ring));
  }

  /**
   * Call before the agent stops. After a VIP has left this host, some clients still send here, and
   * rely on this host to forward their packets. Waits until they have learned of the new holder.
   */
  async linger(): Promise<void> {
    const vips = [...this.#rings]
      .filter(([, { next }]) => next !== null)
      .filter(([address]) => !this.#deps.holds(address))
      .map(([address, { link }]) => ({ address, interface: link.name }));
    await untilAnsweredElsewhere(this.#deps, vips);
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#pruning?.cancel();
    for (const address of this.#rings.keys()) this.#deps.table.untrack(address);
    this.#rings.clear();
  }

  /**
   * Creates, updates or removes this host's part in the ring of one VIP.
   *
   * @param mayHaveConnections whether this host may have served the VIP although the log does not
   *   show that, as before a restart of its agent
   */
  #update(address: string, mayHaveConnections: boolean): void {
    const { clock, selfId, table, holds, hasAdopted } = this.#deps;
    const assignment = this.#state.services?.assignments.get(address);
    const owner = assignment?.revoked === false ? assignment.owner : null;
    const displaced = this.#displaced.get(address);
    const records = this.#formers(address);
    const formers = records.map(({ id }) => id);
    const isOwnerLost = owner !== null && this.#hasLostOwner(address);
    const position = ringOf({
      selfId,
      owner,
      isOwnerLost,
      formers,
      hasAdopted: hasAdopted(address),
      unrecordedAt: displaced === undefined ? -1 : records.indexOf(displaced),
    });
    const known = this.#rings.get(address);
    const isInRing = position !== null;
    const link = isInRing ? this.#linkOf(address) : undefined;
    // If the interface was recreated, the kernel's table has its old index or MAC, and is replaced.
    const isNewLink = link && (link.index !== known?.link.index || link.mac !== known.link.mac);
    if ((!isInRing || isNewLink) && this.#rings.delete(address)) table.untrack(address);
    const isRecorded = owner === displaced?.id;
    if ((!isInRing && !isOwnerLost) || isRecorded) this.#displaced.delete(address);
    if (!isInRing) return;
    const { others, isLast } = position;
    const released = records
      .filter((it) => it.id !== owner && others.includes(it.id) && this.#stateOf(it) === 'released')
      .map(({ id }) => id);
    if (known !== undefined && !isNewLink) Object.assign(known, { position, released });
    else if (!isLast) {
      // This host is not the last of the ring, so it needs a table in order to forward. The last
      // host needs neither a table nor a running agent: any packet that reaches it belongs to its
      // own connections or to none, and kube-proxy handles both cases.
      if (link?.mac == null) return;
      const mayBeUsed = mayHaveConnections || known !== undefined;
      const isComplete = !(mayBeUsed || formers.includes(selfId) || holds(address));
      const ring = {
        link,
        position,
        reordering: new Reordering(selfId),
        released,
        isComplete,
        startedAt: clock.now(),
        next: undefined,
        hasFailed: false,
      };
      table.track(address, { index: link.index, mac: link.mac });
      this.#rings.set(address, ring);
      if (!isComplete) void this.#complete(address, ring);
    }
    const isRevoked = owner === null && !hasAdopted(address);
    const change = { isAdopter: displaced?.id === selfId, isRevoked };
    this.#rings.get(address)?.reordering.follow(position, change, clock.now());
  }

  #stateOf(former: FormerOwner): FormerState {
    return this.#states.get(former) ?? 'released';
  }

  /** Whether this host has adopted the VIP, and has since found the VIP's owner dead. */
  #hasLostOwner(address: string): boolean {
    const { selfId, hasAdopted } = this.#deps;
    const record = this.#displaced.get(address);
    const isOwn = this.#state.services?.assignments.get(address)?.owner === selfId;
    return (
      record !== undefined &&
      this.#states.get(record) === 'owner-lost' &&
      !isOwn &&
      hasAdopted(address)
    );
  }

  /** The records of the hosts that may still have connections to the VIP, the most recent first. */
  #formers(address: string): readonly FormerOwner[] {
    const { spec, services } = this.#state;
    const { pool, spread } = services?.allocations.get(address) ?? {};
    // A spread VIP needs no ring. Its holder searches all members for a connection (spreader.ts).
    if (spread !== undefined) return [];
    if (pool === undefined || spec.pools?.some((it) => it.name === pool && it.ecmp)) return [];
    const { clock, selfId } = this.#deps;
    const nowWallMs = clock.wallNow();
    const recorded = services?.formerOwners?.get(address) ?? [];
    // Once an adoption has expired, this host's record in the log gives it its place again.
    const displaced = this.#displaced.get(address);
    const own = recorded.find((it) => it.id === selfId && isRecent(it, nowWallMs));
    const mayOutstay = (former: FormerOwner): boolean =>
      former.id === selfId && (former !== displaced || own === undefined);
    return withUnrecorded(recorded, displaced, selfId).filter((former) => {
      const state = this.#states.get(former);
      const isOutstaying = mayOutstay(former) && isRecent(former, nowWallMs - OUTSTAY_MS);
      const isCurrent = isRecent(former, nowWallMs) || isOutstaying;
      return isCurrent && state !== 'abandoned' && state !== 'owner-lost';
    });
  }

  #linkOf(address: string): Link | undefined {
    const pool = this.#state.services?.allocations.get(address)?.pool ?? '';
    const name = this.#places.place(address, pool).interface;
    return this.#places.links.find((link) => link.name === name);
  }

  /**
   * Copies this host's earlier connections from conntrack into the table, and starts forwarding.
   */
  async #complete(address: string, ring: Ring): Promise<void> {
    const { table, holds } = this.#deps;
    // Suppose that this host has held the VIP all along, and that the ring exists only because
    // another member has answered for the VIP too. If conntrack shows no connection at all, the
    // service proxy may keep its connections elsewhere, as Calico's eBPF mode does. This host would
    // then forward all of its own connections, so it drops the ring instead.
    let risksOwn = holds(address) && this.#displaced.has(address);
    try {
      await table.addExisting(address);
      risksOwn &&= !(await table.hasConnections(address));
    } catch (error) {
      this.#fail(address, ring, describeError(error));
    }
    // Mark the table complete and set the next hop in the same step. This host may claim the VIP
    // after that step.
    this.#resume(() => {
      ring.isComplete = true;
      if (risksOwn && this.#displaced.delete(address)) this.#update(address, false);
      this.#steer([address]);
    });
  }

  #fail(address: string, ring: Ring, reason: string): void {
    ring.hasFailed = true;
    this.#deps.log.warn('services.handover-failed', { address, reason });
  }

  /**
   * The ring's other hosts that this host can forward to. If the link self-test has found that the
   * network drops packets that are forwarded to a host, that host is left out. Its clients then get
   * a reset, instead of hanging.
   */
  #hopsOf(address: string, ring: Ring): readonly Member[] {
    const { paths, services } = this.#state;
    const vip = services?.allocations.get(address) ?? { address };
    return ring.position.others
      .filter((id) => pathBetween(paths, vip, this.#deps.selfId, id).carriesEstablished)
      .flatMap((id) => memberById(this.#state, id) ?? []);
  }

  /** The next hops among the hosts that this host can forward to, and that are not gone. */
  #nextHops(address: string, ring: Ring): NextHops | null {
    const table = this.#membersOn(ring.link.name);
    const macs = new Map<NodeId, string>();
    for (const member of this.#hopsOf(address, ring)) {
      const role = this.#roleOf(member.id, ring.released.includes(member.id));
      const mac = table?.connectionsMacOf(member, role);
      if (mac != null) macs.set(member.id, mac);
    }
    const { others, second } = ring.position;
    const due = ring.reordering.exceptionAt(this.#deps.clock.now(), (id) => {
      if (!macs.has(id)) return 'skipped';
      return table?.macOf(id, 0) === null ? 'silent' : 'answering';
    });
    const exception = due && this.#holderReachesAll(address, ring) ? due : undefined;
    // The next hop may send packets back because it has abandoned the second hop, which is dead or
    // still booting. Their clients then need the reset.
    const isSecondUp = second !== undefined && table?.mayBeRunning(second) === true;
    const hasSecond = isSecondUp && !this.#hasAbandonedBetween(address, others[0], second);
    return nextHopsOf({ others, second: hasSecond ? second : undefined }, macs, exception);
  }

  /**
   * Whether this host has abandoned a former owner that the log has between two others. `from` may
   * have joined the ring later, and then still passes packets to that former owner.
   */
  #hasAbandonedBetween(address: string, from: NodeId | undefined, to: NodeId): boolean {
    const recorded = this.#state.services?.formerOwners?.get(address) ?? [];
    const indexOf = (id: NodeId | undefined): number => recorded.findIndex((it) => it.id === id);
    const between = recorded.slice(indexOf(from) + 1, Math.max(0, indexOf(to)));
    return between.some((it) => this.#stateOf(it) === 'abandoned');
  }

  /** If not, an exception could lead a packet to the holder and from there past a host. */
  #holderReachesAll(address: string, { position }: Ring): boolean {
    const { paths, services } = this.#state;
    const vip = services?.allocations.get(address) ?? { address };
    const [holder = '', ...formers] = position.order;
    return formers.every((id) => pathBetween(paths, vip, holder, id).carriesEstablished);
  }

  #roleOf(id: NodeId, isReleased: boolean): VipRole {
    if (!isReleased) return 'serving';
    const isDrained = memberById(this.#state, id)?.draining === true;
    return isDrained || isLeaving(this.#state.kubernetes, id) ? 'drained' : 'released';
  }

  /**
   * Gives the kernel each VIP's next hop, and makes sure that a round of probes is scheduled.
   *
   * @param checksKernel also writes a next hop that has not changed, because the result shows
   *   whether the kernel's table has filled up
   */
  #steer(addresses: Iterable<string> = this.#rings.keys(), checksKernel = false): void {
    let needsProbe = false;
    let delayMs = PROBE_EVERY_MS;
    for (const address of addresses) {
      const ring = this.#rings.get(address);
      if (ring === undefined) continue;
      const table = this.#membersOn(ring.link.name);
      const macs = table ? this.#hopsOf(address, ring).map(({ id }) => table.macOf(id, 0)) : [];
      needsProbe ||= macs.includes(undefined);
      if (macs.includes(null)) delayMs = PROBE_SILENT_MS;
      if (!ring.isComplete) continue;
      const next = ring.hasFailed ? null : this.#nextHops(address, ring);
      if (!checksKernel && areSameHops(ring.next, next)) continue;
      ring.next = next;
      if (this.#deps.table.forward(address, next) || ring.hasFailed) continue;
      this.#fail(address, ring, 'this host has too many connections to track');
    }
    if (this.#isProbing || this.#rings.size === 0) return;
    if (needsProbe) void this.#probe();
    else this.#timer ??= this.#deps.clock.after(delayMs, () => void this.#probe());
  }

  /** One round: probes the other hosts of all rings, and then updates the rings and next hops. */
  async #probe(): Promise<void> {
    this.#isProbing = true;
    this.#timer?.cancel();
    this.#timer = null;
    const stoppingIds = this.#justReleasedIds();
    for (const [name, rings] of Map.groupBy(this.#rings.values(), ({ link }) => link.name)) {
      const table = this.#membersOn(name);
      if (table === undefined) continue;
      const ids = new Set(rings.flatMap(({ position }) => position.others));
      const members = this.#state.members.filter(({ id }) => ids.has(id));
      const servingIds = new Set(
        rings.flatMap((it) => it.position.others.filter((id) => !it.released.includes(id))),
      );
      const roleOf = (id: NodeId): VipRole => this.#roleOf(id, !servingIds.has(id));
      const unknown = members.filter(({ id }) => table.macOf(id) === undefined);
      const failed = unknown.filter(({ id }) => this.#hasJustFailed(id));
      table.presumeSilent(failed, this.#state.services?.grantMs ?? 0);
      if (members.some(({ id }) => table.macOf(id, 0) === null)) {
        await table.probes.ruleOutStall(
          this.#state.members.filter(({ id }) => id !== this.#deps.selfId),
        );
      }
      if (unknown.length === 0) await table.probes.check(members, 0, roleOf);
      else await table.probes.probe(unknown);
      // The agent matters for a second hop, and for the grace of a member that is not drained.
      const watched = rings.flatMap(({ released, position }) => [
        ...released.filter((id) => this.#roleOf(id, true) === 'released'),
        ...(position.second === undefined ? [] : [position.second]),
      ]);
      for (const id of new Set(watched)) table.watchAgent(id, stoppingIds.has(id));
    }
    this.#resume(() => {
      this.#isProbing = false;
      this.#advanceStates();
      // The state is the same, but records expire with time, and hosts may have been abandoned.
      this.follow(this.#state);
      this.#steer(this.#rings.keys(), true);
    });
  }

  /**
   * The members that have just given up any VIP, perhaps because their agents are stopping. A VIP
   * counts even if this host is not in its ring.
   */
  #justReleasedIds(): ReadonlySet<NodeId> {
    const nowWallMs = this.#deps.clock.wallNow();
    const ids = new Set<NodeId>();
    for (const [latest] of this.#state.services?.formerOwners?.values() ?? []) {
      if (latest && Math.abs(nowWallMs - latest.releasedWallMs) < FRESH_MOVE_MS) ids.add(latest.id);
    }
    return ids;
  }

  /**
   * Whether the leader has taken a VIP from this member in the last few seconds, because the member
   * had stopped answering heartbeats.
   */
  #hasJustFailed(id: NodeId): boolean {
    const nowWallMs = this.#deps.clock.wallNow();
    return [...this.#rings.keys()].some((address) =>
      this.#formers(address).some(
        (former) => former.id === id && isFreshFailover(former, nowWallMs),
      ),
    );
  }

  /** Applies what the probes have found to the states of all former owners. */
  #advanceStates(): void {
    for (const [address, { link }] of this.#rings) {
      const table = this.#membersOn(link.name);
      if (table === undefined) continue;
      const owner = this.#state.services?.assignments.get(address)?.owner ?? '';
      for (const former of this.#formers(address)) {
        const state = this.#stateOf(former);
        const id = state === 'adopted' || state === 'owner-doubted' ? owner : former.id;
        const next = nextFormerState(state, (event) => this.#hasHappened(event, id, table));
        this.#states.set(former, next);
      }
    }
  }

  #hasHappened(event: FormerEvent, id: NodeId, table: LinkMembers): boolean {
    const silence = table.silenceOf(id);
    if (event === 'down') return silence?.mayHaveRebooted() === true;
    if (event === 'lost') return table.isLost(id);
    if (event === 'expired') return silence?.hasLastedAlone(ABANDON_AFTER_MS) === true;
    if (event === 'hung') {
      const isSoleVoter = this.#state.members.filter(votes).every((it) => it.id === id);
      return isSoleVoter && this.#deps.isCutOff?.() === true && table.isHung(id, ABANDON_AFTER_MS);
    }
    const agent = table.answerOf(id);
    return event === 'resumed' ? agent === 'accepts' : agent !== null && agent !== 'accepts';
  }

  #membersOn(name: string): LinkMembers | undefined {
    const link = this.#places.links.find((it) => it.name === name);
    return link && this.#deps.membersOn(link);
  }

  /**
   * Runs the code that follows a promise. It runs in a timer, because the clock catches a timer's
   * errors, which then stop only the Service VIPs and not the whole agent.
   */
  #resume(step: () => void): void {
    if (!this.#isStopped) this.#deps.clock.after(0, step);
  }

  #prune(): void {
    this.#pruning?.cancel();
    this.#pruning = startSlices(this.#deps.clock, this.#deps.table.prune());
  }
}
