/**
 * Takes each Service VIP that this host wants through its states (`vip-state.ts`) to a VIP
 * controller. Revocations take effect at once; all else runs in batches.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { queueLater } from '../../base/slices.ts';
import { MANY_SERVICE_VIPS } from '../../base/thresholds.ts';
import type { FormerOwners } from '../../cluster/state/former-owners.ts';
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
import type { Responder } from '../../vip/responder.ts';
import { responderTable } from '../../vip/responder-table.ts';
import { adoptionOrder } from './adoption.ts';
import { ArpOwners, arpRolesOf } from './arp-owners.ts';
import { ClaimProbes } from './claim-probes.ts';
import type { Handover } from './handover.ts';
import type { LinkMembers } from './link-members.ts';
import { OtherClaims } from './other-claims.ts';
import { OtherLinks } from './other-links.ts';
import type { PoolPlaces } from './pool-places.ts';
import { SharedRounds } from './shared-rounds.ts';
import { Tenures } from './tenures.ts';
import { Entry, isHeld, isWanted, VipEntries } from './vip-entries.ts';
import { isRefused, type VipEvent, type VipState } from './vip-state.ts';

/** A neighbor answers a probe within this time. A later answer only raises an alarm. */
const PROBE_MS: Millis = 5;
/** Refused VIPs are examined again, and claims are read, this often. */
const RECHECK_MS: Millis = 1_000;
/** A conflict or failure blocks its VIP this long, which covers one lost probe. */
const BLOCK_MS: Millis = 2_500;
/** Claims are read this often while a VIP is held. */
const READ_CLAIMS_MS: Millis = 200;
/** An adopted VIP that is not claimed within this time is given up. */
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
  readonly handover: Pick<Handover, 'adopt' | 'displace' | 'isReady'>;
  /** Whether the previous agent's responder still answers for the sole VIPs being claimed. */
  readonly isTakingOver?: () => boolean;
  /** Whether this host's service proxy can forward a VIP's traffic. */
  readonly canForward?: (address: string) => boolean;
}

export interface RefusedVip {
  readonly address: string;
  readonly pool: string;
  readonly reason: string;
}

export class GrantedVips {
  readonly controller: VipController;
  readonly #deps: GrantedVipsDeps;
  readonly #entries = new VipEntries();
  /** To be placed, or to be placed again. */
  readonly #queue = new Set<Entry>();
  /** Without a state, but still known to the responder. */
  readonly #gone = new Set<Entry>();
  /** Whether the controller may still want a VIP that must not be held. */
  #isOutdated = false;
  readonly #arpOwners = new ArpOwners();
  readonly #otherLinks = new OtherLinks();
  readonly #table: AddressTable;
  #places: PoolPlaces;
  #links: Link[];
  #deadline: Millis = 0;
  #grantMs: Millis = DEFAULT_GRANT_MS;
  #recheckAt: Millis = 0;
  #readClaimsAt: Millis = 0;
  /** The pools whose VIPs another member may hold at the same time. */
  #keptPools: ReadonlySet<string> = new Set();
  #formerOwners: FormerOwners | undefined;
  readonly #shared: SharedRounds;
  readonly #probes: ClaimProbes;
  readonly #otherClaims: OtherClaims;
  readonly #extra: ExtraAnnouncements;
  readonly #tenures: Tenures;
  #isSole: (vip: Allocation) => boolean = () => false;
  #timer: Timer | null = null;

  constructor(deps: GrantedVipsDeps, places: PoolPlaces) {
    const { clock, log, link, announcer, responder } = deps;
    this.#deps = deps;
    this.#tenures = new Tenures(deps);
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
    this.#probes = new ClaimProbes({ clock, link, shared, linkOf: (it) => this.#linkOf(it) });
    this.#extra = new ExtraAnnouncements(clock, (address) => this.controller.defend(address));
    this.#otherClaims = new OtherClaims({
      ...deps,
      responder: { claims: () => this.#takeClaims() },
      shared,
      entries: this.#entries,
      defend: (address) => this.controller.defend(address),
      block: (address, reason) => this.#block(address, reason),
      standBy: (entry) => this.#on(entry, 'other-cluster'),
    });
    responder.setOwnMacs(places.ownMacs);
    this.controller.onChange(({ address, held }) => {
      const entry = held ? this.#entries.get(address) : undefined;
      if (entry === undefined) return;
      entry.wasClaimed = true;
      this.#tenures.set(entry, entry.tenure);
    });
    this.controller.start();
  }

  assign(vips: readonly Allocation[], state: ClusterState, hasGrant: boolean): void {
    const { selfId, clock } = this.#deps;
    const pools = state.spec.pools?.filter(({ onQuorumLoss }) => onQuorumLoss === 'keep');
    const keptPools = new Set(pools?.map(({ name }) => name));
    this.#keptPools = keptPools;
    this.#grantMs = state.services?.grantMs ?? DEFAULT_GRANT_MS;
    this.#formerOwners = state.services?.formerOwners;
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
      // The leader revokes a sole VIP when this agent stops or stalls, but can give it to no other.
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

  /** Writing a VIP that the kernel has yielded would claim it again, so those are left out. */
  #answerAgain(addresses: readonly string[]): void {
    const answered = addresses.filter(
      (it) => this.controller.holds(it) && this.#deps.responder.isAnswering(it),
    );
    this.#table.put(
      answered.flatMap((it) => this.#entries.get(it)?.vip ?? []),
      0,
    );
  }

  /** Must be followed by {@link assign}. */
  adopt(vip: Allocation): void {
    this.#want(vip, 'adopted').adoptedAt = this.#deps.clock.now();
    this.#deps.handover.adopt(vip.address);
  }

  /**
   * Gives up the VIPs that the kernel has yielded, and those without a grant that are over or not
   * held. Returns whether there were any.
   */
  dropLost(isOver: (address: string) => boolean): boolean {
    const { clock, log, responder } = this.#deps;
    const lost = [...this.#entries.all()].filter((entry) => {
      const { address, state, tenure, adoptedAt } = entry;
      if (tenure === 'exclusive' || this.#isInherited(entry)) return false;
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

  extend(deadline: Millis): void {
    const now = this.#deps.clock.now();
    this.#deadline = deadline;
    this.controller.renew(deadline);
    if (now >= this.#recheckAt || (this.controller.holding() && now >= this.#readClaimsAt)) {
      this.#readClaimsAt = now + READ_CLAIMS_MS;
      this.#readClaims();
    }
    if (now >= this.#recheckAt) {
      this.#recheckAt = now + RECHECK_MS;
      this.#tenures.extendSole();
      for (const entry of this.#entries.in('refused')) this.#queue.add(entry);
    }
    this.#schedule(0);
  }

  /** Rule R17: announces now, and when the grant of a resumed owner must have ended. */
  announceAgain(addresses: readonly string[]): void {
    const held = addresses.filter((it) => this.controller.holds(it));
    this.#extra.add(held, [0, this.#grantMs]);
  }

  /** The host, the spec or the members have changed. */
  setPlaces(places: PoolPlaces): void {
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

  /** Whether the kernel keeps this VIP even while the controller has no valid deadline. */
  isSole(address: string): boolean {
    const entry = this.#entries.get(address);
    return entry !== undefined && this.#tenures.sole.has(entry);
  }

  /** The same array until they change. */
  soleVips(): readonly string[] {
    return this.#tenures.soleAddresses();
  }

  /** Whether a VIP is on its way to being held. */
  isClaiming(): boolean {
    return [...this.#entries.all()].some(
      (entry) => isWanted(entry) && !isRefused(entry.state) && !entry.wasClaimed,
    );
  }

  /** The VIPs that this host wants although no grant covers them. */
  uncovered(): readonly string[] {
    return this.#entries.in('kept', 'adopted').map(addressOf);
  }

  refused(): readonly RefusedVip[] {
    return this.#entries
      .in('refused', 'rechecking')
      .map(({ address, allocation: { pool }, reason }) => ({ address, pool, reason }))
      .sort((a, b) => (a.address < b.address ? -1 : 1));
  }

  /** Shared VIPs that this host leaves to another cluster for now. */
  standingBy(): readonly string[] {
    return this.#shared.standingBy();
  }

  /** Held VIPs that another host has claimed recently. */
  contested(): readonly { readonly address: string; readonly mac: string }[] {
    return this.#otherClaims.contested();
  }

  /** Returns the VIPs that stay in the kernel: the sole ones, if `leavesSole`. */
  stop(leavesSole = false): readonly VipPlacement[] {
    this.#timer?.cancel();
    this.#shared.stop();
    this.#extra.cancel();
    if (!leavesSole) this.#tenures.forgetSole();
    this.controller.stop({ fenceStays: true });
    for (const entry of this.#entries.all())
      if (!this.#tenures.sole.has(entry)) this.#on(entry, 'freed');
    this.#closeGone();
    return [...this.#tenures.sole].flatMap(({ vip }) => vip ?? []);
  }

  /** Whether only the previous agent's responder answers for it so far. */
  #isInherited({ isSole, wasClaimed }: Entry): boolean {
    return isSole && !wasClaimed && this.#deps.isTakingOver?.() === true;
  }

  /** Applies an event that decides whether this host wants the VIP. */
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
      this.#tenures.set(entry, entry.tenure);
      return;
    }
    const isKept = isWanted(entry) && this.#keptPools.has(entry.allocation.pool);
    this.#tenures.set(
      entry,
      isKept ? (state.basis === 'adopted' ? 'adopted' : 'kept') : 'exclusive',
    );
  }

  /** Clients still send to this host, so the ports close only once the responder ignores a VIP. */
  #closeGone(): void {
    for (const entry of this.#gone) {
      this.#tenures.set(entry, 'exclusive');
      this.#deps.responder.allow(entry.address, []);
      // The address may have a new entry by now.
      if (!this.#entries.get(entry.address))
        this.#otherLinks.set(entry.address, [], () => undefined);
      this.#gone.delete(entry);
    }
  }

  /** Waits for a grant: without one the assignments may be outdated, as after a restart. */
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

  /** Claims the batch that was probed, and probes the next. Returns the time to the next step. */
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
    for (const entry of probed)
      entry.isProbed = this.#probes.beforeClaim(entry, this.#formerOwners);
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

  /** Rule R17: of two members that claim a VIP under a grant, only one outlasts that grant. */
  #takeClaims(): readonly Claim[] {
    const claims = this.#deps.responder.claims();
    const disputed = claims.filter(({ address, mac }) => {
      const entry = this.#entries.get(address);
      if (entry?.tenure !== 'exclusive' || !isHeld(entry)) return false;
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
 * Without addresses, because the responder needs no fence on other links of the same subnet. It
 * does on all interfaces of a pool, as on an uplink.
 */
function linksOf({ links, listedLinks }: PoolPlaces): Link[] {
  return links.map((link) => ({
    ...link,
    addresses: [],
    ...(listedLinks.has(link.name) && { isUplink: true }),
  }));
}
