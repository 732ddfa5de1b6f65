/**
 * Connects this host's VIP duty to the controller: chooses the interface of each VIP, detects
 * address conflicts, and decides which VIPs may be held.
 */

import type { Alarm } from '../../base/alarm.ts';
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { nowhere } from '../../base/interface-selector.ts';
import type { Logger } from '../../base/log.ts';
import { sameMembers } from '../../base/sets.ts';
import { MANY_VIPS } from '../../base/thresholds.ts';
import { eligibilityOf, type VipDuty } from '../../cluster/assign.ts';
import type { VipHolder } from '../../cluster/duties.ts';
import type { VipSpec } from '../../cluster/spec/spec.ts';
import { unleasedVips } from '../../cluster/state/lan.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { HostFence } from '../../linux/fence/host-fence.ts';
import type { VipRouting } from '../../routing/agent/routing.ts';
import { VipController, type VipCounters } from '../controller.ts';
import { ExtraAnnouncements } from '../extra-announcements.ts';
import { reaches } from '../placement.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  ClaimSource,
  LeaseExtender,
  Link,
  VipPlacement,
  VipTransition,
  VipView,
} from '../ports.ts';
import { Admission } from './admission.ts';
import { Claimants } from './claimants.ts';
import { EcmpVips } from './ecmp-vips.ts';
import { type PlacedVip, Places, placeVips } from './placement.ts';
import { type UnmanagedDeps, UnmanagedVips } from './unmanaged.ts';

export interface LocalVipsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  readonly table: AddressTable;
  readonly fence: HostFence;
  readonly extender?: LeaseExtender;
  readonly link: AnnounceLink;
  readonly announcer?: AnnouncerFactory;
  /** Without it, all VIPs are announced by ARP or NDP. */
  readonly routing?: VipRouting;
  /** Whether the load balancer has started, so that ECMP VIPs may attract clients. */
  readonly isBalancing?: () => boolean;
  readonly source: ClaimSource;
  readonly view: () => ClusterView;
  /** Of the active timing. */
  readonly promiseMs: () => Millis;
  /** Called when this host's eligibility may have changed. */
  readonly onChange: () => void;
  /** Requests another call of {@link LocalVips.place}, in a later turn. */
  readonly placeLater: () => void;
  /** Without it, unmanaged VIPs are not stored or traced to their configuration files. */
  readonly unmanaged?: UnmanagedDeps;
}

/** How often a host with a missing fence tries to restore it. */
const POLL_FENCE_MS: Millis = 1_000;

const NO_UNMANAGED_DEPS: UnmanagedDeps = { filesNaming: () => [], note: () => undefined };

const PROBING = { hold: null, reason: 'probing for address conflicts' };

export class LocalVips implements VipHolder {
  readonly #deps: LocalVipsDeps;
  readonly #vip: VipController;
  readonly #ecmp: EcmpVips;
  #ecmpAddresses: ReadonlySet<string> = new Set();
  /** By address, why this host cannot announce a routed VIP. */
  readonly #unannounced = new Map<string, string>();
  readonly #claimants: Claimants;
  readonly #extra: ExtraAnnouncements;
  readonly #places: Places;
  readonly #admission = new Admission();
  readonly #unmanaged: UnmanagedVips;
  #placed: readonly PlacedVip[] = [];
  #carried: readonly VipPlacement[] = [];
  #exclusive: readonly VipPlacement[] = [];
  /** The placements of VIPs that another tool still holds. */
  #awaited: readonly VipPlacement[] = [];
  /** The VIPs of the spec that another tool holds or that lack their DHCP lease. */
  #forbidden: ReadonlySet<string> = new Set();
  #isPlacing = false;
  /** The last argument and result of {@link place}. */
  #seen: { readonly state: ClusterState; readonly problem: string | null } | null = null;
  /** Placing the last state has been left for a later turn. */
  #isBehind = false;
  #retired = false;
  /** A claim is waiting for the immediate replies to a probe. */
  #awaitsProbe = false;
  #fenceTimer: Timer | null = null;
  /** How many polls in a row have found no fence. */
  #unfencedPolls = 0;
  /** The fence problem that was last logged. */
  #loggedProblem: string | null = null;

  constructor(deps: LocalVipsDeps) {
    const { clock, log, table, fence, link, announcer, routing, source, view, onChange } = deps;
    this.#deps = deps;
    this.#places = new Places(clock);
    this.#unmanaged = new UnmanagedVips(deps.unmanaged ?? NO_UNMANAGED_DEPS);
    const mayLeaveLater = (address: string): boolean =>
      !this.#forbidden.has(address) && !this.#claimants.yielded(address);
    const common = { clock, link, log, marginMs: AGENT_MARGIN_MS, mayLeaveLater };
    this.#ecmp = new EcmpVips(
      { ...common, table, announcer: routing?.announcer('ecmp') },
      deps.isBalancing,
    );
    this.#vip = new VipController({
      ...common,
      table: this.#ecmp.rest,
      fence,
      extender: deps.extender,
      announcer: routing?.announcer('lease') ?? announcer,
    });
    this.#extra = new ExtraAnnouncements(clock, (address) => this.#vip.defend(address));
    this.#claimants = new Claimants({
      clock,
      log,
      link,
      source,
      view,
      onChange,
      promiseMs: deps.promiseMs,
      holds: (address) => this.#vip.holds(address),
      defend: (address) => this.#extra.add([address], [0]),
      onRepliesRead: () => {
        if (this.#awaitsProbe) onChange();
      },
    });
  }

  /** The controller of the VIPs that are held under the lease. */
  get vip(): VipController {
    return this.#vip;
  }

  holds(address: string): boolean {
    return this.#vip.holds(address) || this.#ecmp.controller.holds(address);
  }

  view(): readonly VipView[] {
    return [...this.#vip.view(), ...this.#ecmp.controller.view()];
  }

  counters(): Readonly<VipCounters> {
    return this.#vip.counters();
  }

  onChange(listener: (transition: VipTransition) => void): void {
    this.#vip.onChange(listener);
    this.#ecmp.controller.onChange(listener);
  }

  /** Removes the VIPs of a previous process (R11). */
  start(): void {
    this.#vip.onChange(({ held, address }) => {
      if (held) this.#claimants.claimed();
      else this.#unmanaged.released(address);
    });
    this.#vip.start();
    this.#pollFence();
  }

  /**
   * Polls, because the cause of a fence failure can end without an event, as a firewall reload
   * does. With an unmanaged VIP, a follower needs its fence too.
   */
  #pollFence(): void {
    const { clock, fence, log } = this.#deps;
    this.#fenceTimer = atBeat(clock, POLL_FENCE_MS, () => {
      const problem = fence.problem();
      const isUnfenced = this.#unmanaged.any() && !fence.intact();
      const hasFailed = fence.hasFailed?.() === true || this.#vip.unfenced() !== null;
      if (isUnfenced || hasFailed || problem !== null) this.#vip.check();
      if (problem !== this.#loggedProblem) {
        if (problem !== null) log.warn('vip.fence-alone', { reason: problem });
        else log.info('vip.fence-whole');
        this.#loggedProblem = problem;
      }
      this.#countUnfenced();
      this.#pollFence();
    });
  }

  #countUnfenced(): void {
    const wasImpaired = this.#isUnfenceable;
    this.#unfencedPolls = this.#vip.unfenced() === null ? 0 : this.#unfencedPolls + 1;
    if (this.#isUnfenceable !== wasImpaired) this.#deps.onChange();
  }

  /** One failure may be a firewall's reload. */
  get #isUnfenceable(): boolean {
    return this.#unfencedPolls > 1;
  }

  take(duty: VipDuty): void {
    if (this.#retired) return;
    const { vips = [], waiting = [] } = Object.groupBy(
      this.exclusive().filter(
        ({ address }) => !this.#claimants.yielded(address) && !this.#ecmp.controller.holds(address),
      ),
      ({ address }) => (this.#mustWait(address, duty) ? 'waiting' : 'vips'),
    );
    // The immediate replies to the probe decide whether this host may claim (R7).
    this.#awaitsProbe = duty.hold !== null && !this.#vip.holding() && this.#claimants.awaitsReplies;
    const { hold, reason } = this.#awaitsProbe ? PROBING : duty;
    this.#vip.set({ vips, awaited: [...this.#elsewhere(), ...waiting], hold, reason });
    if (this.#ecmpAddresses.size > 0) this.#holdEcmp();
  }

  /** Whether the VIP is only fenced, although this host has the lease. */
  #mustWait(address: string, { hold }: VipDuty): boolean {
    if (hold === null) return false;
    // An outdated placement may keep a VIP, but must not claim one.
    if (this.#isBehind && !this.#vip.holds(address, hold.epoch)) return true;
    return this.#unannounced.has(address);
  }

  /** A VIP that changes its mode leaves one controller before the other claims it. */
  #holdEcmp(): void {
    const all = this.carried().filter(
      ({ address }) => this.#ecmpAddresses.has(address) && !this.#vip.holds(address),
    );
    const vips = all.filter(({ address }) => !this.#unannounced.has(address));
    // Ending the hold would withdraw all VIPs in one turn.
    const isIdle = vips.length === 0 && (all.length > 0 || !this.#ecmp.controller.holding());
    const problem = isIdle ? (this.impairment() ?? 'no VIP is in ECMP mode') : null;
    const { eligible, reason } = eligibilityOf(this.#deps.view(), { marginMs: 0, problem });
    this.#ecmp.set(eligible ? vips : all, eligible ? null : reason);
  }

  /** This member's grant lasts until `deadline`. */
  extendGrant(deadline: Millis): void {
    this.#ecmp.extend(deadline);
  }

  /** Omits the VIPs that the other tool holds on this host, which a fence would block. */
  #elsewhere(): readonly VipPlacement[] {
    if (this.#awaited.length === 0) return [];
    const here = this.#deps.table.links().flatMap(({ addresses }) => addresses);
    return this.#awaited.filter((vip) => !here.some(({ address }) => address === vip.address));
  }

  renew(deadline: Millis): void {
    this.#vip.renew(deadline);
  }

  /** Rule R12: a quorum has acknowledged the round that was sent at `sentAt`. */
  confirmed(sentAt: Millis): void {
    this.#claimants.confirmed(sentAt);
  }

  /** Rule R17: announces now, and when the lease of a resumed leader must have ended. */
  announceAgain(): void {
    const addresses = this.#exclusive.map(({ address }) => address);
    this.#extra.add(addresses, [0, this.#deps.promiseMs()]);
  }

  /** Releases the VIPs and ignores all further duties. A failed node may still believe it leads. */
  retire(): void {
    this.take({ vips: [], hold: null, reason: 'stopped' });
    this.#retired = true;
    this.#extra.cancel();
    this.#ecmp.stop();
  }

  /** Chooses the interfaces again. Returns why this host could not hold every VIP, or null. */
  place(state: ClusterState): string | null {
    this.#isBehind = this.#mayPlaceLater(state);
    if (this.#isBehind) this.#deps.placeLater();
    const problem = this.#isBehind ? (this.#seen?.problem ?? null) : this.#place(state);
    this.#seen = { state, problem };
    return problem;
  }

  /** Applying a change and placing many VIPs would be too much for one turn. */
  #mayPlaceLater(state: ClusterState): boolean {
    const hasMany = this.#vip.hasMany() || this.#carried.length > MANY_VIPS;
    if (this.#seen === null || !hasMany) return false;
    const { spec, members } = this.#seen.state;
    const isChanged = state.spec !== spec || state.members !== members;
    return isChanged && sameMembers(forbiddenIn(state), this.#forbidden);
  }

  #place(state: ClusterState): string | null {
    const { table, config, onChange, routing } = this.#deps;
    routing?.update();
    const links = table.links();
    this.#findUnmanaged(state, links);
    const wanted = wantedIn(state);
    this.#forbidden = forbiddenIn(state);
    const found = this.#places.find(wanted, links, config, onChange);
    this.#placed = this.#admission.admitLinks(found, links);
    this.#isPlacing = this.#placed !== found;
    if (this.#isPlacing) this.#deps.placeLater();
    this.#carried = carriedOf(this.#placed);
    const awaited = state.spec.vips.filter((vip) => vip.interface === nowhere);
    const later = awaited.map((vip) => ({ ...vip, interface: null }));
    this.#awaited = carriedOf(placeVips(later, links, config));
    this.#claimants.listen(this.onLink(), links);
    this.#placeRouted(wanted);
    if (this.#placed.length > 0 && this.#unannounced.size === this.#placed.length)
      return this.impairment();
    const misplaced = this.#placed.find(({ problem }) => problem !== null);
    return misplaced?.problem ?? this.#claimants.problem();
  }

  /** Whether some VIPs have been left for a later turn. */
  isPlacing(): boolean {
    return this.#isPlacing || this.#isBehind;
  }

  /** Whether some removed VIPs may still be held. */
  isWithdrawing(): boolean {
    return this.#isBehind || this.#vip.isWithdrawing() || this.#ecmp.controller.isWithdrawing();
  }

  #placeRouted(vips: readonly VipSpec[]): void {
    this.#unannounced.clear();
    for (const vip of vips) {
      const problem = this.#deps.routing?.problem(vip.address, vip) ?? null;
      if (problem !== null) this.#unannounced.set(vip.address, problem);
    }
    this.#ecmpAddresses = new Set(vips.filter(({ ecmp }) => ecmp).map(({ address }) => address));
    this.#exclusive = this.#carried.filter(({ address }) => !this.#ecmpAddresses.has(address));
    if (this.#deps.routing !== undefined && !this.#retired) this.#holdEcmp();
  }

  /** Why this host cannot fence or announce some VIP, or null. It keeps trying. */
  impairment(): string | null {
    if (this.#isUnfenceable) return 'this host cannot fence the VIPs';
    return this.#unannounced.values().next().value ?? null;
  }

  #findUnmanaged(state: ClusterState, links: readonly Link[]): void {
    const vips = wantedIn(state).map(({ address }) => address);
    this.#unmanaged.update(vips, links, this.#deps.table.ours());
  }

  /** Probes for address conflicts, because this host may soon claim the VIPs. */
  probeForConflicts(): void {
    this.#claimants.probe();
  }

  /** The VIPs that have an interface here. */
  carried(): readonly VipPlacement[] {
    return this.#carried;
  }

  /** Of those, the ones with a single holder. */
  exclusive(): readonly VipPlacement[] {
    return this.#exclusive;
  }

  /** Of those, the ones that neighbors resolve by ARP or NDP. */
  onLink(): readonly VipPlacement[] {
    return carriedOf(this.#placed.filter(({ isRouted }) => !isRouted));
  }

  /** Each VIP's interface, and what prevents holding it here. */
  placed(): readonly PlacedVip[] {
    return this.#placed.map((vip) => {
      const problem = this.#claimants.yielded(vip.address) ?? this.#unannounced.get(vip.address);
      return problem === undefined ? vip : { ...vip, problem };
    });
  }

  /** The MACs of the VIPs' interfaces, and of other interfaces in their subnets. */
  macs(links: readonly Link[] = this.#deps.table.links()): readonly string[] {
    const carriers = new Set([
      ...this.#placed.map((vip) => vip.interface),
      ...this.#awaited.map((vip) => vip.interface),
    ]);
    // Link-local addresses are in one subnet on every link.
    const own = links
      .filter(({ name }) => carriers.has(name))
      .flatMap((link) => link.addresses.filter(({ address }) => !address.startsWith('fe80:')));
    const sharesSubnet = (link: Link): boolean => own.some(({ address }) => reaches(address, link));
    const answering = links.filter((link) => carriers.has(link.name) || sharesSubnet(link));
    return answering.flatMap(({ mac }) => (mac === null ? [] : [mac])).sort();
  }

  /** The number of address conflicts. */
  conflicts(): number {
    return this.#claimants.conflicts;
  }

  alarms(): readonly Alarm<'vip-conflict' | 'vip-unmanaged' | 'vip-in-network-file'>[] {
    return [...this.#claimants.alarms(), ...this.#unmanaged.alarms()];
  }

  /** Releases all VIPs. Removes the fence too, unless it blocks an unmanaged VIP. */
  stop(): void {
    // An unmanaged VIP may be back by now: keepalived restores one within a second.
    this.#findUnmanaged(this.#deps.view().state, this.#deps.table.links());
    this.#vip.stop({ fenceStays: this.#unmanaged.any() });
  }

  /** Stops polling, probing and listening. {@link retire} releases the VIPs. */
  stopMonitoring(): void {
    this.#fenceTimer?.cancel();
    this.#claimants.stop();
    this.#places.stop();
  }
}

function carriedOf(placed: readonly PlacedVip[]): readonly VipPlacement[] {
  return placed.flatMap(({ address, interface: link }) =>
    link === null ? [] : [{ address, interface: link }],
  );
}

function forbiddenIn(state: ClusterState): ReadonlySet<string> {
  const foreign = state.spec.vips.filter((vip) => vip.interface === nowhere);
  return new Set([...foreign.map(({ address }) => address), ...unleasedVips(state)]);
}

function wantedIn(state: ClusterState): readonly VipSpec[] {
  const forbidden = forbiddenIn(state);
  return state.spec.vips.filter(({ address }) => !forbidden.has(address));
}
