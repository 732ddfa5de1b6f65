/**
 * Keeps TCP connections alive after a VIP has moved. The holder and its recent predecessors form a
 * ring, and each passes on the packets of connections that it does not know. This decides where
 * this host sends them. See "Connection handover" in docs/design/grants.md.
 */
import { type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import { startSlices } from '../../base/slices.ts';
import {
  type FormerOwner,
  isFailover,
  isFreshFailover,
  isRecent,
} from '../../cluster/state/former-owners.ts';
import { pathBetween } from '../../cluster/state/link-test.ts';
import { votes } from '../../cluster/state/roles.ts';
import {
  type ClusterState,
  emptyState,
  type Member,
  memberById,
} from '../../cluster/state/state.ts';
import { autoSteps } from '../../cluster/timing/timing.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink, Link, VipPlacement } from '../../vip/ports.ts';
import type { HandoverTable } from '../../vip/responder.ts';
import type { LinkMembers } from './link-members.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import { ringOf } from './ring.ts';

const PROBE_EVERY_MS: Millis = 1_000;
/** While a host is silent, so that its grace ends on time. */
const PROBE_SILENT_MS: Millis = 200;
/** By then, Kubernetes gives up on a paused or hung host too. */
const ABANDON_AFTER_MS: Millis = 40_000;
const LONGEST_HEARTBEAT_MS: Millis = autoSteps.wan.idleIntervalMs ?? 0;
/** A claim waits no longer than this for its handover. */
const MAX_PREPARE_MS: Millis = 1_000;
const LINGER_ROUNDS = 15;
const LINGER_PROBE_MS: Millis = 25;
const LINGER_ROUND_MS: Millis = 175;

export interface ConnectionHandoverDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly table: HandoverTable;
  readonly link: AnnounceLink;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly holds: (address: string) => boolean;
  /** Whether this host has the VIP without an assignment. */
  readonly hasAdopted: (address: string) => boolean;
  readonly isCutOff?: () => boolean;
}

interface Ring {
  readonly link: Link;
  readonly startedAt: Millis;
  /** The other hosts, in the order in which a packet visits them from here. */
  others: readonly NodeId[];
  /** Whether the kernel knows all of this host's connections. */
  isComplete: boolean;
  /** Where the kernel sends the other packets. */
  next: string | null;
  hasFailed: boolean;
}

/** Waits a few seconds at most for other hosts to answer for the VIPs, and routers to learn it. */
export async function untilAnsweredElsewhere(
  { clock, link }: Pick<ConnectionHandoverDeps, 'clock' | 'link'>,
  vips: readonly VipPlacement[],
): Promise<void> {
  if (vips.length === 0) return;
  let waiting = vips;
  for (let round = 0; round < LINGER_ROUNDS && waiting.length > 0; round++) {
    const answered = new Set<string>();
    for (const [name, group] of Map.groupBy(waiting, (vip) => vip.interface)) {
      await link.probe(name, {
        addresses: group.map(({ address }) => address),
        waitMs: LINGER_PROBE_MS,
        skipsExcess: true,
        onAnswer: (it) => answered.add(it),
      });
    }
    waiting = waiting.filter(({ address }) => !answered.has(address));
    if (waiting.length > 0) await sleep(clock, LINGER_ROUND_MS);
  }
  // A router can miss the first announcements, or apply them late.
  // If no host seems to answer, the rounds have taken as long.
  if (waiting.length < vips.length) await sleep(clock, SILENCE_GRACE_MS);
}

export class ConnectionHandover {
  readonly #deps: ConnectionHandoverDeps;
  readonly #rings = new Map<string, Ring>();
  /** Members that have served a VIP without a record in the log, having kept or adopted it. */
  readonly #displaced = new Map<string, FormerOwner>();
  /** Records of former owners that were gone, and stay out of the ring if they answer again. */
  readonly #abandoned = new WeakSet<FormerOwner>();
  /** When this agent learned of each failover. One before its start counts as long ago. */
  readonly #failedAt = new WeakMap<FormerOwner, Millis>();
  #state: ClusterState = emptyState;
  #places: PoolInterfaces;
  #timer: Timer | null = null;
  #pruning: Timer | null = null;
  #isProbing = false;
  #isStopped = false;

  constructor(deps: ConnectionHandoverDeps, places: PoolInterfaces) {
    this.#deps = deps;
    this.#places = places;
  }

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
    const at = isFirst ? Number.NEGATIVE_INFINITY : this.#deps.clock.now();
    for (const owners of services?.formerOwners?.values() ?? []) {
      for (const former of owners) {
        if (isFailover(former) && !this.#failedAt.has(former)) this.#failedAt.set(former, at);
      }
    }
  }

  /**
   * Whether a silence of this former owner probably belongs to the failure that moved the VIP, and
   * so ends in a reboot. A host that is still in the ring long after its failure has recovered:
   * this agent abandons a dead host, and the leader ends the handover of a hung one.
   */
  #isStillFailing(former: FormerOwner): boolean {
    const failedAt = this.#failedAt.get(former) ?? Number.NEGATIVE_INFINITY;
    return this.#deps.clock.now() - failedAt < ABANDON_AFTER_MS;
  }

  /** A member answers for a VIP that this host holds, or is about to claim. */
  displace(address: string, mac: string): void {
    const id = this.#state.members.find(({ macs }) => macs.includes(mac))?.id;
    // That member may have no ring, and would then cut off the hosts behind it.
    const isInUse = this.#deps.holds(address) && this.#rings.has(address);
    if (id !== undefined && !isInUse) this.#addUnrecorded(address, id);
  }

  /** This host is about to claim a VIP without a leader. Its owner may only be silent. */
  adopt(address: string): void {
    const { selfId } = this.#deps;
    const isOwn = this.#state.services?.assignments.get(address)?.owner === selfId;
    if (!isOwn) this.#addUnrecorded(address, selfId);
  }

  #addUnrecorded(address: string, id: NodeId): void {
    this.#displaced.set(address, { id, releasedWallMs: this.#deps.clock.wallNow() });
    this.#update(address, true);
    this.#steer([address]);
  }

  /** Whether claiming the VIP now resets no connection that could be saved. */
  isReady(address: string): boolean {
    const ring = this.#rings.get(address);
    if (ring === undefined || ring.hasFailed) return true;
    if (this.#deps.clock.now() - ring.startedAt > MAX_PREPARE_MS) return true;
    // The table of members learns of an answer before the kernel does.
    return ring.isComplete && ring.next === this.#nextHop(address, ring);
  }

  /** Before the agent stops: waits until clients no longer send to this host what it passes on. */
  async linger(): Promise<void> {
    const vips = [...this.#rings]
      .filter(([, { next, isComplete }]) => next !== null || !isComplete)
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

  /** @param mayHaveConnections whether this host may have served the VIP without a record of it */
  #update(address: string, mayHaveConnections: boolean): void {
    const { clock, selfId, table, holds, hasAdopted } = this.#deps;
    const formers = this.#formers(address).map(({ id }) => id);
    const assignment = this.#state.services?.assignments.get(address);
    const owner = assignment?.revoked === false ? assignment.owner : null;
    const isOwnerLost = owner !== null && this.#hasLostOwner(address);
    const position = ringOf({
      selfId,
      owner,
      isOwnerLost,
      formers,
      hasAdopted: hasAdopted(address),
    });
    const known = this.#rings.get(address);
    const isInRing = position !== null;
    const link = isInRing ? this.#linkOf(address) : undefined;
    // A recreated interface has a new index, and may have a new MAC.
    const isNewLink = link && (link.index !== known?.link.index || link.mac !== known.link.mac);
    if ((!isInRing || isNewLink) && this.#rings.delete(address)) table.untrack(address);
    const isRecorded = owner === this.#displaced.get(address)?.id;
    if ((!isInRing && !isOwnerLost) || isRecorded) this.#displaced.delete(address);
    if (!isInRing) return;
    const { others, isLast } = position;
    if (known !== undefined && !isNewLink) known.others = others;
    else if (!isLast) {
      // The last host needs no table, and so no agent: whatever reaches it is its own or unknown.
      if (link?.mac == null) return;
      const mayBeUsed = mayHaveConnections || known !== undefined;
      const isComplete = !(mayBeUsed || formers.includes(selfId) || holds(address));
      const ring = {
        link,
        others,
        isComplete,
        startedAt: clock.now(),
        next: null,
        hasFailed: false,
      };
      table.track(address, { index: link.index, mac: link.mac });
      this.#rings.set(address, ring);
      if (!isComplete) void this.#complete(address, ring);
    }
  }

  /** Whether this host has adopted the VIP, and has since given up on its owner. */
  #hasLostOwner(address: string): boolean {
    const { selfId, hasAdopted } = this.#deps;
    const record = this.#displaced.get(address);
    const isOwn = this.#state.services?.assignments.get(address)?.owner === selfId;
    return record?.id === selfId && this.#abandoned.has(record) && !isOwn && hasAdopted(address);
  }

  #formers(address: string): readonly FormerOwner[] {
    const { spec, services } = this.#state;
    const { pool, spread } = services?.allocations.get(address) ?? {};
    // The search of a spread VIP covers its former owners.
    if (spread !== undefined) return [];
    if (pool === undefined || spec.pools?.some((it) => it.name === pool && it.ecmp)) return [];
    const nowWallMs = this.#deps.clock.wallNow();
    const recorded = services?.formerOwners?.get(address) ?? [];
    return this.#withUnrecorded(address, recorded).filter(
      (former) => isRecent(former, nowWallMs) && !this.#abandoned.has(former),
    );
  }

  /** The other hosts do not know of a displaced member, so later owners come before it. */
  #withUnrecorded(address: string, recorded: readonly FormerOwner[]): readonly FormerOwner[] {
    const displaced = this.#displaced.get(address);
    if (displaced === undefined) return recorded;
    if (displaced.id === this.#deps.selfId) return [displaced, ...recorded];
    const at = recorded.findLastIndex((it) => it.releasedWallMs > displaced.releasedWallMs);
    return recorded.toSpliced(at + 1, 0, displaced);
  }

  #linkOf(address: string): Link | undefined {
    const pool = this.#state.services?.allocations.get(address)?.pool ?? '';
    const name = this.#places.place(address, pool).interface;
    return this.#places.links.find((link) => link.name === name);
  }

  async #complete(address: string, ring: Ring): Promise<void> {
    const { table, holds } = this.#deps;
    // A service proxy may not use conntrack. A holder would then pass its own connections on.
    let risksOwn = holds(address) && this.#displaced.has(address);
    try {
      await table.addExisting(address);
      risksOwn &&= !(await table.hasConnections(address));
    } catch (error) {
      this.#fail(address, ring, describeError(error));
    }
    // In one step, because a claim between the two would reset the other hosts' connections.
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

  /** Omits the hosts that the network blocks, whose clients would hang instead of being reset. */
  #hopsOf(address: string, ring: Ring): readonly Member[] {
    const { paths, services } = this.#state;
    const vip = services?.allocations.get(address) ?? { address };
    return ring.others
      .filter((id) => pathBetween(paths, vip, this.#deps.selfId, id).carriesEstablished)
      .flatMap((id) => memberById(this.#state, id) ?? []);
  }

  /** The MAC of the first host that is not gone. */
  #nextHop(address: string, ring: Ring): string | null {
    const table = this.#membersOn(ring.link.name);
    const macs = this.#hopsOf(address, ring).map((member) => table?.connectionsMacOf(member));
    return macs.find((mac) => mac != null) ?? null;
  }

  /** Points each VIP at its next host, and keeps the probes going. */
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
      if (!ring.isComplete || ring.hasFailed) continue;
      const next = this.#nextHop(address, ring);
      if (next === ring.next && !checksKernel) continue;
      ring.next = next;
      if (this.#deps.table.forward(address, ring.next)) continue;
      this.#fail(address, ring, 'this host has too many connections to track');
    }
    if (this.#isProbing || this.#rings.size === 0) return;
    if (needsProbe) void this.#probe();
    else this.#timer ??= this.#deps.clock.after(delayMs, () => void this.#probe());
  }

  async #probe(): Promise<void> {
    this.#isProbing = true;
    this.#timer?.cancel();
    this.#timer = null;
    // A member loses its VIPs a grant after the last heartbeat that it has answered.
    const silentMs = (this.#state.services?.grantMs ?? 0) - LONGEST_HEARTBEAT_MS;
    for (const [name, rings] of Map.groupBy(this.#rings.values(), ({ link }) => link.name)) {
      const table = this.#membersOn(name);
      if (table === undefined) continue;
      const ids = new Set(rings.flatMap(({ others }) => others));
      const members = this.#state.members.filter(({ id }) => ids.has(id));
      const unknown = members.filter(({ id }) => table.macOf(id) === undefined);
      table.presumeSilent(
        unknown.filter(({ id }) => this.#hasJustFailed(id)),
        silentMs,
      );
      if (members.some(({ id }) => table.macOf(id, 0) === null)) {
        await table.ruleOutStall(this.#state.members.filter(({ id }) => id !== this.#deps.selfId));
      }
      if (unknown.length === 0) await table.check(members);
      else await table.probe(unknown);
    }
    this.#resume(() => {
      this.#isProbing = false;
      this.#abandonLost();
      // Former owners expire.
      this.follow(this.#state);
      this.#steer(this.#rings.keys(), true);
    });
  }

  #hasJustFailed(id: NodeId): boolean {
    const nowWallMs = this.#deps.clock.wallNow();
    return [...this.#rings.keys()].some((address) =>
      this.#formers(address).some(
        (former) => former.id === id && isFreshFailover(former, nowWallMs),
      ),
    );
  }

  #abandonLost(): void {
    for (const [address, { link }] of this.#rings) {
      const table = this.#membersOn(link.name);
      for (const former of this.#formers(address)) {
        // The record of this host's adoption stands for the owner.
        const owner = this.#state.services?.assignments.get(address)?.owner;
        const isAdoption =
          former.id === this.#deps.selfId && former === this.#displaced.get(address);
        const id = isAdoption ? (owner ?? '') : former.id;
        const hasFailed = isAdoption || this.#isStillFailing(former);
        const isLost = hasFailed ? table?.isLost(id) : table?.isSilentAlone(id, ABANDON_AFTER_MS);
        const isHung =
          isAdoption && this.#isMissingSoleVoter(id) && table?.isHung(id, ABANDON_AFTER_MS);
        if (isLost || isHung) this.#abandoned.add(former);
      }
    }
  }

  /** No leader can then end its handover. */
  #isMissingSoleVoter(id: NodeId): boolean {
    const isSole = this.#state.members.filter(votes).every((it) => it.id === id);
    return isSole && this.#deps.isCutOff?.() === true;
  }

  #membersOn(name: string): LinkMembers | undefined {
    const link = this.#places.links.find((it) => it.name === name);
    return link && this.#deps.membersOn(link);
  }

  /** Continues in a timer, whose errors the clock confines to Service VIPs. */
  #resume(step: () => void): void {
    if (!this.#isStopped) this.#deps.clock.after(0, step);
  }

  #prune(): void {
    this.#pruning?.cancel();
    this.#pruning = startSlices(this.#deps.clock, this.#deps.table.prune());
  }
}
