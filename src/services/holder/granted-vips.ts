/**
 * Takes each Service VIP that this host wants through the states of vip-state.ts, until the host
 * answers for the VIP.
 *
 * To *claim* a VIP is to start answering ARP or NDP for it. The *responder* is the eBPF program
 * that answers. The *controller* (vip/controller.ts) writes the claimed VIPs into the responder,
 * and announces them. A VIP is *sole* if no other member can hold it, and *adopted* if this host
 * holds it without an assignment. The rules, such as K2, are in docs/design/without-quorum.md.
 *
 * Suppose that the leader assigns 100 VIPs to n2. {@link GrantedVips.assign} only queues them. A
 * timer then runs *steps*, a few milliseconds apart. Each step chooses the interfaces for a batch
 * of VIPs and probes those VIPs, and claims the previous batch unless another device has answered.
 * When the leader *revokes* a VIP, however, the responder stops answering before `assign` returns,
 * because the leader gives the VIP to another host as soon as it hears of that.
 *
 * A VIP's *phase* says how far its claim has come, and its *basis* says why this host wants it. A
 * VIP is *kept* if it is assigned to this host, which has lost its grant.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { queueLater } from '../../base/slices.ts';
import { MANY_SERVICE_VIPS } from '../../base/thresholds.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { soleHolders } from '../../cluster/state/sole-vips.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';
import type { NodeId } from '../../raft/types.ts';
import { BATCH_SIZE, NeighborAnnouncer } from '../../vip/announcing.ts';
import { VipController } from '../../vip/controller.ts';
import { ExtraAnnouncements } from '../../vip/extra-announcements.ts';
import { BUDGET_RETRY_MS } from '../../vip/paced-link.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  Claim,
  Link,
  VipPlacement,
} from '../../vip/ports.ts';
import { quiet } from '../../vip/quiet-log.ts';
import type { Moment } from '../../vip/recent-vips.ts';
import type { Responder } from '../../vip/responder.ts';
import { responderTable } from '../../vip/responder-table.ts';
import { adoptionOrder } from './adoption.ts';
import { ArpOwners, arpRolesOf } from './arp-owners.ts';
import { ClaimProbes } from './claim-probes.ts';
import type { ConnectionHandover } from './handover.ts';
import { HoldModes } from './hold-modes.ts';
import type { LinkMembers } from './link-members.ts';
import { OtherClaims } from './other-claims.ts';
import { OtherLinks } from './other-links.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import { SharedRounds } from './shared-rounds.ts';
import { Entry, isHeld, isWanted, VipEntries } from './vip-entries.ts';
import { isRefused, type VipEvent, type VipState } from './vip-state.ts';

/**
 * How long a claim waits for an answer to its probe. A device on the link answers within this time.
 * If its answer comes later, the VIP stays claimed, and the answer raises an alarm.
 */
const PROBE_MS: Millis = 5;
/**
 * This host *refuses* a VIP that it cannot hold, as when another device uses the address. It probes
 * such VIPs again at this interval, and reads other hosts' claims at least as often.
 */
const RECHECK_MS: Millis = 1_000;
/**
 * After an address conflict or a kernel error, this host refuses to hold the VIP for this long. The
 * VIP is probed at least twice in that time, so one lost probe does not make the address look free.
 */
const BLOCK_MS: Millis = 2_500;
/** While this host holds any VIP, it reads other hosts' claims from the responder this often. */
const READ_CLAIMS_MS: Millis = 200;
/** An adopted VIP is given up if this host has not managed to claim it within this time. */
const CLAIM_WITHIN_MS: Millis = 2_000;

export interface GrantedVipsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly table: Pick<AddressTable, 'links' | 'defaultRoute'>;
  readonly link: AnnounceLink;
  readonly announcer?: AnnouncerFactory;
  readonly selfId: NodeId;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly responder: Responder;
  /** Forwards the connections that began on other hosts. A claim waits until this is ready. */
  readonly handover: Pick<ConnectionHandover, 'adopt' | 'displace' | 'isReady'>;
  /**
   * True just after a restart, while the previous agent's responder still answers for the sole
   * VIPs, and this agent's responder is not attached yet. See takeover.ts.
   */
  readonly isTakingOver?: () => boolean;
  /** The sole VIPs that the previous agent has left, and when. */
  readonly inherited?: ReadonlyMap<string, Moment>;
  /**
   * Whether this host's kube-proxy, or its replacement, can forward a VIP's traffic to the pods.
   */
  readonly canForward?: (address: string) => boolean;
}

export interface RefusedVip {
  readonly address: string;
  readonly pool: string;
  readonly reason: string;
}

/**
 * Invariants, which hold between calls of this class's methods, and between steps:
 *
 * - The responder answers only for VIPs in the phase `held`.
 * - A VIP that is not assigned to this host has the basis `adopted` or `revoked`, or no state.
 * - The responder keeps settings only for VIPs that have a state. The settings are the Service
 *   ports on which it admits traffic, and whether the VIP may outlast a grant (hold-modes.ts). The
 *   exception is what an earlier instance of this class left behind because its `stop` threw.
 *
 * See also the invariants of {@link Entry}.
 */
export class GrantedVips {
  readonly controller: VipController;
  readonly #deps: GrantedVipsDeps;
  readonly #entries = new VipEntries();
  /**
   * The VIPs whose interface the next steps will choose. A VIP is added when it is new, or when its
   * Services or the host's links change. A VIP that this host could not hold is added once a
   * second, to try again. {@link #step} removes the VIPs that it handles.
   */
  readonly #queue = new Set<Entry>();
  /**
   * The VIPs that this host has given up, but for whose Service ports the responder still admits
   * traffic. Added by {@link #on}, and removed by {@link #closeGone}.
   */
  readonly #gone = new Set<Entry>();
  /**
   * Set by {@link #on} when a VIP must no longer be held, and cleared when {@link #apply} has told
   * the controller. Every call that can take a VIP away checks this before it returns.
   */
  #isOutdated = false;
  readonly #arpOwners = new ArpOwners();
  readonly #otherLinks = new OtherLinks();
  readonly #table: AddressTable;
  /** The interfaces for each pool. Replaced by {@link setPlaces}. */
  #places: PoolInterfaces;
  /**
   * This host's links, in the form in which the controller gets them; see {@link linksOf}. Rebuilt
   * from `#places` after each change that could move a VIP to another interface.
   */
  #links: Link[];
  /** Until when this host may hold VIPs, as last given to {@link extend}. No step runs after it. */
  #deadline: Millis = 0;
  /** The length of a grant. {@link assign} copies it from the cluster state. */
  #grantMs: Millis = DEFAULT_GRANT_MS;
  /** When refused VIPs are next probed again. {@link extend} checks and advances it. */
  #recheckAt: Millis = 0;
  /** When other hosts' claims are next read. {@link extend} checks and advances it. */
  #readClaimsAt: Millis = 0;
  /** The names of the `keep` pools. {@link assign} copies them from the cluster state. */
  #keptPools: ReadonlySet<string> = new Set();
  readonly #shared: SharedRounds;
  readonly #probes: ClaimProbes;
  readonly #otherClaims: OtherClaims;
  readonly #extra: ExtraAnnouncements;
  readonly #holdModes: HoldModes;
  /** Whether this host is the only member that can hold a VIP. Replaced by {@link assign}. */
  #isSole: (vip: Allocation) => boolean = () => false;
  /** The next step. Null while no VIP waits for one. Set by {@link #schedule}. */
  #timer: Timer | null = null;

  constructor(deps: GrantedVipsDeps, places: PoolInterfaces) {
    const { clock, log, link, announcer, responder } = deps;
    this.#deps = deps;
    this.#holdModes = new HoldModes(deps);
    this.#places = places;
    this.#links = linksOf(places);
    this.#table = responderTable({
      responder,
      isSilent: (address) => this.#arpOwners.isSilent(address),
      otherLinks: (address) => this.#otherLinks.of(address),
      stays: (address) => this.isSole(address),
      links: () => this.#links,
      defaultRoute: (family, name) => deps.table.defaultRoute(family, name),
      onFailure: (address, error) => this.#block(address, describeError(error)),
    });
    this.controller = new VipController({
      clock,
      table: this.#table,
      link,
      announcer: (own, mayAnnounce) => {
        const create = (): NeighborAnnouncer =>
          new NeighborAnnouncer({ clock, link, table: this.#table, log, mayAnnounce });
        const neighbors = this.#otherLinks.extend(own, create);
        return announcer?.(this.#arpOwners.filter(neighbors), mayAnnounce) ?? neighbors;
      },
      fence: responder,
      log: quiet(log, 'services.holder-'),
      marginMs: AGENT_MARGIN_MS,
      passEveryMs: Number.POSITIVE_INFINITY,
    });
    this.#shared = new SharedRounds({
      clock,
      membersOn: deps.membersOn,
      linkOf: (entry) => this.#linkOf(entry),
      canForward: ({ address }) => deps.canForward?.(address) !== false,
      readClaims: () => this.#readClaims(),
      announce: ({ address }) => this.controller.defend(address),
      probe: (entry, urgency) => this.#probes.send(entry, urgency),
      queue: this.#queue,
      onRoundEnd: () => this.#schedule(0),
    });
    const shared = this.#shared;
    this.#probes = new ClaimProbes({ ...deps, shared, linkOf: (it) => this.#linkOf(it) });
    this.#extra = new ExtraAnnouncements(clock, (address) => this.controller.defend(address));
    this.#otherClaims = new OtherClaims({
      ...deps,
      responder: { claims: () => this.#takeClaims() },
      shared,
      entries: this.#entries,
      wasServed: (address) => this.#probes.wasServed(address),
      defend: (address) => this.controller.defend(address),
      block: (address, reason) => this.#block(address, reason),
      standBy: (entry) => this.#on(entry, 'other-cluster'),
    });
    responder.setOwnMacs(places.ownMacs);
    this.controller.onChange(({ address, held }) => {
      const entry = held ? this.#entries.get(address) : undefined;
      if (entry === undefined) return;
      entry.wasClaimed = true;
      this.#holdModes.set(entry, entry.holdMode);
    });
    this.controller.start();
  }

  /**
   * Sets the VIPs that the log assigns to this host. The host gives up all others before the call
   * returns, except adopted and sole VIPs.
   */
  assign(vips: readonly Allocation[], state: ClusterState, hasGrant: boolean): void {
    const { selfId, clock } = this.#deps;
    const pools = state.spec.pools?.filter(({ onQuorumLoss }) => onQuorumLoss === 'keep');
    const keptPools = new Set(pools?.map(({ name }) => name));
    this.#keptPools = keptPools;
    this.#grantMs = state.services?.grantMs ?? DEFAULT_GRANT_MS;
    this.#probes.follow(state, hasGrant);
    const assigned = new Set(vips.map(({ address }) => address));
    const holderOf = soleHolders(state);
    this.#isSole = (vip) => holderOf(vip) === selfId;
    for (const entry of this.#entries.all()) {
      if (assigned.has(entry.address)) continue;
      const vip = state.services?.allocations.get(entry.address);
      const staysAdopted =
        vip !== undefined &&
        entry.state?.basis === 'adopted' &&
        keptPools.has(vip.pool) &&
        adoptionOrder(state, vip).includes(selfId);
      // When this agent stops or stalls, the leader revokes even a sole VIP, although no other
      // member can take it. Giving the VIP up would only cut its clients off, so it stays, as an
      // adopted VIP.
      const isServed = entry.wasClaimed || this.#isInherited(entry);
      const stays = staysAdopted || (vip !== undefined && isServed && this.#isSole(vip));
      if (stays) this.#want(vip, 'adopted');
      else this.#on(entry, vip === undefined ? 'freed' : 'revoked');
    }
    const ecmpPools = new Set(state.spec.pools?.filter((it) => it.ecmp).map(({ name }) => name));
    for (const vip of vips) {
      const event = hasGrant ? 'granted' : keptPools.has(vip.pool) ? 'ungranted' : 'revoked';
      const entry = this.#want(vip, event);
      if (ecmpPools.has(vip.pool)) entry.defer(clock.now());
    }
    if (this.#isOutdated) this.#apply();
    const roles = arpRolesOf(vips, state, selfId, hasGrant);
    this.#arpOwners.set(roles, (addresses) => this.#answerAgain(addresses));
    this.#schedule(0);
  }

  /**
   * Writes held VIPs into the responder again, after a change in where or whether they answer ARP.
   * A VIP that the responder has given up to another host is skipped, because writing it would take
   * it back.
   */
  #answerAgain(addresses: readonly string[]): void {
    const answered = addresses.filter(
      (it) => this.controller.holds(it) && this.#deps.responder.isAnswering(it),
    );
    this.#table.put(
      answered.flatMap((it) => this.#entries.get(it)?.vip ?? []),
      0,
    );
  }

  /**
   * Takes a VIP without a grant. The caller must call {@link assign} next, which starts the claim.
   */
  adopt(vip: Allocation): void {
    this.#want(vip, 'adopted').adoptedAt = this.#deps.clock.now();
    this.#deps.handover.adopt(vip.address);
  }

  /**
   * Gives up the VIPs of `keep` pools that this host can no longer hold, and returns whether there
   * were any. That is so if the responder has heard another host claim the VIP, and has stopped
   * answering (rule K2). A VIP that this host wants without a grant, and that is not sole, is also
   * given up if it is unclaimed after `CLAIM_WITHIN_MS`, or if `isOver` returns true for it.
   */
  dropLost(isOver: (address: string) => boolean): boolean {
    const { clock, log, responder } = this.#deps;
    const lost = [...this.#entries.all()].filter((entry) => {
      const { address, state, holdMode, adoptedAt } = entry;
      if (holdMode === 'exclusive' || this.#isInherited(entry)) return false;
      const isSole = this.isSole(address);
      const isClaimed = isSole || this.controller.holds(address);
      if (isClaimed && !responder.isAnswering(address)) {
        log.info('services.vip-yielded', { address });
        return true;
      }
      const isUnclaimed = !isClaimed && clock.now() - adoptedAt > CLAIM_WITHIN_MS;
      return !isSole && state?.basis !== 'granted' && (isUnclaimed || isOver(address));
    });
    for (const entry of lost) this.#on(entry, 'revoked');
    if (this.#isOutdated) this.#apply();
    return lost.length > 0;
  }

  /**
   * Extends the time for which this host may hold its VIPs. This is called for every heartbeat, so
   * it also does the periodic work, which then needs no timer of its own.
   */
  extend(deadline: Millis): void {
    const now = this.#deps.clock.now();
    this.#deadline = deadline;
    this.controller.renew(deadline);
    this.#probes.noteRenewal();
    if (now >= this.#recheckAt || (this.controller.holding() && now >= this.#readClaimsAt)) {
      this.#readClaimsAt = now + READ_CLAIMS_MS;
      this.#readClaims();
    }
    if (now >= this.#recheckAt) {
      this.#recheckAt = now + RECHECK_MS;
      this.#holdModes.extendSole();
      for (const entry of this.#entries.in('refused')) this.#queue.add(entry);
    }
    this.#schedule(0);
  }

  /**
   * Announces VIPs again because their previous holder is back after a silence. If that host is a
   * virtual machine that was paused, it believes in its old grant, and may have answered clients'
   * ARP requests. So the VIPs are announced now, and again when that grant must have ended (rule
   * R17 in docs/design/lease.md).
   */
  announceAgain(addresses: readonly string[]): void {
    const held = addresses.filter((it) => this.controller.holds(it));
    this.#extra.add(held, [0, this.#grantMs]);
  }

  /**
   * Takes a new choice of interfaces for the pools. Call when the host's links, the spec or the
   * members have changed, because a VIP may then belong on another of this host's interfaces.
   */
  setPlaces(places: PoolInterfaces): void {
    const hasChanged = places.fingerprint !== this.#places.fingerprint;
    this.#places = places;
    this.#deps.responder.setOwnMacs(places.ownMacs);
    if (!hasChanged) return;
    this.#links = linksOf(places);
    for (const entry of this.#entries.all()) this.#queue.add(entry);
    this.#apply();
    this.#schedule(0);
  }

  stateOf(address: string): VipState | null {
    return this.#entries.get(address)?.state ?? null;
  }

  held(): readonly string[] {
    return [...this.#entries.all()].map(addressOf).filter((it) => this.controller.holds(it));
  }

  /** Whether the responder keeps this VIP even after the deadline, because it is sole. */
  isSole(address: string): boolean {
    const entry = this.#entries.get(address);
    return entry !== undefined && this.#holdModes.sole.has(entry);
  }

  /** The addresses of the sole VIPs. Returns the same array object until they change. */
  soleVips(): readonly string[] {
    return this.#holdModes.soleAddresses();
  }

  /** Whether any VIP that this host wants, and has not refused, has yet to be claimed. */
  isClaiming(): boolean {
    return [...this.#entries.all()].some(
      (entry) => isWanted(entry) && !isRefused(entry.state) && !entry.wasClaimed,
    );
  }

  /**
   * The VIPs that this host wants without having a grant for them. It has either lost its grant
   * (`kept`), or taken the VIP without an assignment (`adopted`).
   */
  uncovered(): readonly string[] {
    return this.#entries.in('kept', 'adopted').map(addressOf);
  }

  refused(): readonly RefusedVip[] {
    return this.#entries
      .in('refused', 'rechecking')
      .map(({ address, allocation: { pool }, reason }) => ({ address, pool, reason }))
      .sort((a, b) => (a.address < b.address ? -1 : 1));
  }

  /** The VIPs of pools that two clusters share, for which the other cluster answers at present. */
  standingBy(): readonly string[] {
    return this.#shared.standingBy();
  }

  /** The VIPs that a non-member has claimed recently, while this host held them. */
  contested(): readonly { readonly address: string; readonly mac: string }[] {
    return this.#otherClaims.contested();
  }

  /**
   * Releases the VIPs for good. With `leavesSole`, the sole VIPs stay in the kernel, so that they
   * outlast the agent. Returns the VIPs that stay.
   */
  stop(leavesSole = false): readonly VipPlacement[] {
    this.#timer?.cancel();
    this.#shared.stop();
    this.#extra.cancel();
    if (!leavesSole) this.#holdModes.forgetSole();
    this.controller.stop({ fenceStays: true });
    for (const entry of this.#entries.all())
      if (!this.#holdModes.sole.has(entry)) this.#on(entry, 'freed');
    this.#closeGone();
    return [...this.#holdModes.sole].flatMap(({ vip }) => vip ?? []);
  }

  /**
   * Whether this is a sole VIP that the previous agent's responder still serves, and that this
   * agent has yet to claim. Such a VIP must not be dropped just because it is unclaimed.
   */
  #isInherited({ isSole, wasClaimed }: Entry): boolean {
    return isSole && !wasClaimed && this.#deps.isTakingOver?.() === true;
  }

  /**
   * Updates a VIP's entry from the cluster state, and applies an event that sets the VIP's basis.
   * Queues the VIP if it is newly wanted, or if its pool or Services have changed.
   */
  #want(allocation: Allocation, event: VipEvent): Entry {
    const entry = this.#entries.get(allocation.address) ?? new Entry(allocation);
    const { services, pool } = entry.allocation;
    const wasWanted = isWanted(entry);
    entry.allocation = allocation;
    entry.isSole = this.#isSole(allocation);
    this.#on(entry, event);
    const isSame = wasWanted && services === allocation.services && pool === allocation.pool;
    if (isWanted(entry) && !isSame) this.#queue.add(entry);
    return entry;
  }

  /** Applies an event to a VIP, and updates everything that follows from the VIP's state. */
  #on(entry: Entry, event: VipEvent): void {
    const before = entry.state;
    const state = this.#entries.apply(entry, event);
    if (before !== null && state === null) {
      this.#gone.add(entry);
      for (const each of [this.#queue, this.#shared]) each.delete(entry);
    }
    this.#isOutdated ||= this.#gone.size > 0 || (before?.phase === 'held' && !isHeld(entry));
    entry.wasClaimed &&= isHeld(entry);
    if (state === null) {
      this.#holdModes.set(entry, entry.holdMode);
      return;
    }
    const isKept = isWanted(entry) && this.#keptPools.has(entry.allocation.pool);
    this.#holdModes.set(
      entry,
      isKept ? (state.basis === 'adopted' ? 'adopted' : 'kept') : 'exclusive',
    );
  }

  /**
   * Removes the given-up VIPs' Service ports from the responder's list of allowed ports. The VIPs
   * themselves must have been removed from the responder first. Clients still send to this host for
   * a moment, and a responder that still had the VIP, but not its ports, would drop their packets.
   */
  #closeGone(): void {
    for (const entry of this.#gone) {
      this.#holdModes.set(entry, 'exclusive');
      this.#deps.responder.allow(entry.address, []);
      // Forget the additional links on which the VIP was announced. If this host already wants the
      // address again, keep them, because they now belong to the address's new entry.
      if (!this.#entries.get(entry.address))
        this.#otherLinks.set(entry.address, [], () => undefined);
      this.#gone.delete(entry);
    }
  }

  /**
   * Schedules the next step, if any VIP needs one. Steps run only while this host may hold VIPs,
   * that is, after {@link extend} has set a deadline and until that deadline. Otherwise an agent
   * that has just restarted could probe or claim VIPs on the basis of outdated assignments.
   */
  #schedule(delayMs: Millis): void {
    const { clock } = this.#deps;
    const pending =
      this.#queue.size + this.#entries.in('probing', 'rechecking', 'preparing').length;
    const isIdle = pending === 0 && !this.#otherClaims.isDefending();
    if (isIdle || clock.now() >= this.#deadline) return;
    const step = (): void => {
      const delayMs = this.#step();
      this.#timer = null;
      this.#schedule(delayMs);
    };
    this.#timer ??=
      this.#entries.size > MANY_SERVICE_VIPS
        ? queueLater(clock, delayMs, step)
        : clock.after(delayMs, step);
  }

  /**
   * Claims the VIPs that the previous step probed, unless they were refused meanwhile, and probes
   * the next batch. Returns the time until the next step.
   */
  #step(): Millis {
    const { clock } = this.#deps;
    this.#readClaims();
    for (const entry of this.#entries.in('probing', 'rechecking')) {
      if (clock.now() < entry.blockedUntil && entry.isProbed) this.#on(entry, 'refused');
      else if (entry.isProbed) this.#on(entry, 'probe-passed');
    }
    for (const entry of this.#entries.in('preparing')) {
      if (!this.#shared.isOwnTurn(entry)) this.#on(entry, 'other-cluster');
      else if (this.#mayClaim(entry)) this.#on(entry, 'ready');
    }
    for (const entry of [...this.#queue].slice(0, BATCH_SIZE)) {
      this.#queue.delete(entry);
      this.#place(entry);
    }
    this.#apply();
    const probed = this.#entries.in('probing', 'rechecking');
    for (const entry of probed) entry.isProbed = this.#probes.beforeClaim(entry);
    const isThrottled = this.#queue.size === 0 && probed[0]?.isProbed === false;
    return isThrottled ? BUDGET_RETRY_MS : PROBE_MS;
  }

  #linkOf({ vip }: Entry): Link | undefined {
    return this.#places.links.find(({ name }) => name === vip?.interface);
  }

  #mayClaim({ address, deferUntil }: Entry): boolean {
    const { clock, handover, canForward } = this.#deps;
    const defers = clock.now() < (deferUntil ?? 0) && canForward?.(address) === false;
    return !defers && handover.isReady(address);
  }

  /** Chooses the VIP's interface and opens its ports, or refuses the VIP if that is impossible. */
  #place(entry: Entry): void {
    const { address, pool, services } = entry.allocation;
    const { interface: name, problem, isRouted = false } = this.#places.place(address, pool);
    if (name === null || problem !== null) {
      entry.vip = null;
      if (!isWanted(entry) && this.#places.refusedPools.has(pool)) this.#on(entry, 'freed');
      else this.#refuse(entry, problem ?? 'no interface was found');
      return;
    }
    if (entry.vip?.interface !== name) {
      entry.vip = { address, interface: name };
      if (!isRouted) this.#on(entry, 'moved');
    }
    entry.isRouted = isRouted;
    this.#otherLinks.set(address, this.#places.otherLinks(address, pool), () => {
      if (isHeld(entry)) this.#answerAgain([address]);
    });
    this.#shared.setRole(entry, this.#places.sharedRole(pool));
    try {
      const ports = services.flatMap((service) => service.ports);
      this.#deps.responder.allow(address, ports);
    } catch (error) {
      this.#block(address, describeError(error));
    }
    entry.isProbed = false;
    this.#on(entry, 'placed');
  }

  /**
   * Gives the controller the VIPs to hold, and those for which it should only listen for claims.
   */
  #apply(): void {
    const vips: VipPlacement[] = [];
    const awaited: VipPlacement[] = [];
    for (const entry of this.#entries.all()) {
      if (entry.vip !== null) (isHeld(entry) ? vips : awaited).push(entry.vip);
    }
    this.#isOutdated = false;
    const hold = { epoch: 0, deadline: this.#deadline };
    this.controller.set({ vips, awaited, hold, reason: 'assigned to this host' });
    this.#closeGone();
  }

  #readClaims(): void {
    this.#otherClaims.read(this.#places);
    if (this.#isOutdated) this.#apply();
  }

  /**
   * Returns the claims that the responder has heard since the last call.
   *
   * If another member claims a VIP that this host holds under its grant, one of the two is probably
   * a virtual machine that has just resumed with an outdated grant. Neither host knows which. So
   * each schedules an announcement for one grant length later. By then, the outdated grant has
   * ended, and only the rightful holder's announcement goes out (rule R17 in docs/design/lease.md).
   */
  #takeClaims(): readonly Claim[] {
    const claims = this.#deps.responder.claims();
    const disputed = claims.filter(({ address, mac }) => {
      const entry = this.#entries.get(address);
      if (entry?.holdMode !== 'exclusive' || !isHeld(entry)) return false;
      return !this.#places.ownMacs.has(mac) && this.#places.isMember(mac, entry.allocation.pool);
    });
    this.#extra.add(
      disputed.map(({ address }) => address),
      [this.#grantMs],
    );
    return claims;
  }

  #block(address: string, reason: string): void {
    const entry = this.#entries.get(address);
    if (entry === undefined) return;
    entry.blockedUntil = this.#deps.clock.now() + BLOCK_MS;
    this.#refuse(entry, reason);
  }

  #refuse(entry: Entry, reason: string): void {
    const { address, pool } = entry.allocation;
    if (!isRefused(entry.state) && !this.#places.refusedPools.has(pool)) {
      this.#deps.log.warn('services.vip-refused', { address, pool, reason });
    }
    entry.reason = reason;
    this.#on(entry, 'refused');
  }
}

function addressOf({ address }: Entry): string {
  return address;
}

/**
 * Adapts the list of links, so that the controller puts the fence on the right ones. The controller
 * fences a VIP on the VIP's own link, on links marked `isUplink`, and on links that have an address
 * in the VIP's subnet. That last rule is needed only for a VIP that is configured as an address of
 * the host. A Service VIP is not, so the links' addresses are removed here to turn the rule off.
 * The interfaces that a pool lists do need the fence, so they are marked `isUplink`.
 */
function linksOf({ links, listedLinks }: PoolInterfaces): Link[] {
  return links.map((link) => ({
    ...link,
    addresses: [],
    ...(listedLinks.has(link.name) && { isUplink: true }),
  }));
}
