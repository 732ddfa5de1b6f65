/**
 * Decides which control-plane VIPs this host holds, and on which interfaces.
 *
 * The cluster calls this in two steps. Suppose that the spec has the VIP 10.0.0.100:
 *
 * 1. After each change of the spec or of the host's interfaces, every member calls `place`. On n1,
 *    that chooses eth0 for the VIP, and reports anything that would keep n1 from holding it.
 * 2. Then `take` brings this host's *duty*, which says whether the host has the lease. If n1 is the
 *    leader, it claims the VIP on eth0. Otherwise it only prepares a closed fence there.
 *
 * A {@link VipController} makes the changes in the kernel. There is one controller for the
 * *exclusive* VIPs, which only the leader holds, and one for the ECMP VIPs (ecmp-vips.ts).
 *
 * A VIP of the spec is *forbidden* if no member may hold it yet. Either it has `interface: none`,
 * because a tool such as keepalived still holds it, or it lacks its DHCP lease. An *unmanaged* VIP
 * is one that another program has configured on this host (unmanaged.ts).
 *
 * A *turn* is one turn of the event loop. This thread also renews the lease, so work on many VIPs
 * is divided among several turns. Rules such as R7 are in docs/design/lease.md.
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
import { PROBING } from '../conflict-probe.ts';
import { VipController, type VipCounters } from '../controller.ts';
import { ExtraAnnouncements } from '../extra-announcements.ts';
import { reaches } from '../interface-choice.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  Claim,
  ClaimSource,
  LeaseExtender,
  Link,
  VipPlacement,
  VipTransition,
  VipView,
} from '../ports.ts';
import type { RecentVipsDeps } from '../recent-vips.ts';
import { Admission } from './admission.ts';
import { Claimants } from './claimants.ts';
import { EcmpVips } from './ecmp-vips.ts';
import { type PlacedVip, Places, placeVips } from './placement.ts';
import { type UnmanagedDeps, UnmanagedVips } from './unmanaged.ts';

export interface LocalVipsDeps extends Pick<RecentVipsDeps, 'recentFile'> {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  readonly table: AddressTable;
  readonly fence: HostFence;
  /** The standby thread, which renews the lease while this thread is busy. */
  readonly extender?: LeaseExtender;
  readonly link: AnnounceLink;
  readonly announcer?: AnnouncerFactory;
  /** Announces the routed VIPs. If absent, all VIPs are announced by ARP or NDP. */
  readonly routing?: VipRouting;
  /** Whether the load balancer has started, so that ECMP VIPs may attract clients. */
  readonly isBalancing?: () => boolean;
  readonly source: ClaimSource;
  readonly view: () => ClusterView;
  /**
   * The Raft *promise* with the current timing: how long a voter refuses to elect another leader
   * after a heartbeat. A lease lasts about as long.
   */
  readonly promiseMs: () => Millis;
  /** Asks the cluster to call `place` and `take` again, because their result may have changed. */
  readonly onChange: () => void;
  /** Requests another call of {@link LocalVips.place}, in a later turn. */
  readonly placeLater: () => void;
  /** If absent, unmanaged VIPs are neither recorded on disk nor looked up in network files. */
  readonly unmanaged?: UnmanagedDeps;
}

/** How often the fence is checked, and a missing or failed fence is set up again. */
const POLL_FENCE_MS: Millis = 1_000;

const NO_UNMANAGED_DEPS: UnmanagedDeps = { filesNaming: () => [], note: () => undefined };

/**
 * Invariants (test/conformance/vip-invariants.ts checks them for unit tests and the simulator):
 * - Each list of VIPs contains the next. `#placed` has no forbidden VIP. `#carried` has the placed
 *   VIPs that have an interface on this host. `#exclusive` has the carried VIPs that only the
 *   leader holds.
 * - The two controllers never hold the same VIP.
 * - When {@link take} returns, no forbidden VIP is held. The controller of the exclusive VIPs then
 *   holds VIPs only if the duty has the lease, and only under the duty's term.
 * - After {@link retire}, nothing is held.
 *
 * The invariants end when the kernel refuses to withdraw a VIP. A call then throws `vip-stuck`, and
 * the agent exits with the address still on the host, behind its fence.
 */
export class LocalVips implements VipHolder {
  readonly #deps: LocalVipsDeps;
  readonly #vip: VipController;
  readonly #ecmp: EcmpVips;
  /** The VIPs with `ecmp: true`. Rebuilt by each placement. */
  #ecmpAddresses: ReadonlySet<string> = new Set();
  /** By address, why this host cannot announce a routed VIP. Rebuilt by each placement. */
  readonly #unannounced = new Map<string, string>();
  /** By address, why a VIP has no working interface here. Rebuilt by each placement. */
  readonly #misplaced = new Map<string, string>();
  readonly #claimants: Claimants;
  readonly #extra: ExtraAnnouncements;
  readonly #places: Places;
  readonly #admission = new Admission();
  readonly #unmanaged: UnmanagedVips;
  /**
   * The VIPs that are not forbidden, each with its interface or the reason why it has none. Each
   * placement (`#place`) replaces this field and the next five together.
   */
  #placed: readonly PlacedVip[] = [];
  /** The placed VIPs that have an interface here. */
  #carried: readonly VipPlacement[] = [];
  /** The carried VIPs that are not in ECMP mode. */
  #exclusive: readonly VipPlacement[] = [];
  /**
   * The VIPs that another tool still holds, each with the interface that it will use here. They are
   * fenced in advance, so that the takeover does not wait for the fence.
   */
  #awaited: readonly VipPlacement[] = [];
  /** The addresses of the forbidden VIPs. */
  #forbidden: ReadonlySet<string> = new Set();
  /** Whether {@link Admission} has made some VIPs wait for their new interface. */
  #isPlacing = false;
  /** The last argument and result of {@link place}. Null until the first call. */
  #seen: { readonly state: ClusterState; readonly problem: string | null } | null = null;
  /**
   * Whether the fields above still describe an older spec. Set when {@link place} puts off a change
   * of many VIPs, and cleared by the later call that places them.
   */
  #isBehind = false;
  /** Set by {@link retire}, and never cleared. */
  #retired = false;
  /**
   * Set by {@link take} if this host has the lease, but a claim must wait for the replies to a
   * probe. Those replies cause another `take`, which clears the flag.
   */
  #awaitsProbe = false;
  /** The next poll of the fence. Runs from {@link start} until {@link stopMonitoring}. */
  #fenceTimer: Timer | null = null;
  /** How many polls in a row have found that the fence cannot be set up. A good poll resets it. */
  #unfencedPolls = 0;
  /** The fence's problem at the last poll, so that only a change is logged. */
  #loggedProblem: string | null = null;

  constructor(deps: LocalVipsDeps) {
    const { clock, log, table, fence, link, announcer, routing, onChange } = deps;
    this.#deps = deps;
    this.#places = new Places(clock);
    this.#unmanaged = new UnmanagedVips(deps.unmanaged ?? NO_UNMANAGED_DEPS);
    // Says whether a VIP that this host must give up may stay for a few more turns, so that many
    // VIPs can be removed in batches. A VIP that has merely left the spec may. A forbidden VIP must
    // go at once, because another host may be using it already. So must a VIP that is *yielded*,
    // which means left to a non-member that has claimed it (`onConflict: yield`).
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
      ...deps,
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

  /** Removes the VIPs that a killed agent may have left (R11), and starts to poll the fence. */
  start(): void {
    this.#vip.onChange(({ held, address }) => {
      if (held) {
        this.noteHeld(address);
        this.#claimants.claimed();
      } else this.#unmanaged.released(address);
    });
    this.#vip.start();
    this.#pollFence();
  }

  /**
   * Tries to restore a fence that is missing or has failed. This has to poll, because no event says
   * when the cause has ended, for example when a firewall has finished reloading.
   *
   * A follower normally has no VIP to block. If it has an unmanaged VIP, only the fence keeps it
   * from answering, so the poll also checks that the fence is still attached.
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

  /**
   * Whether this host should let another member lead, because it cannot set up a fence. That takes
   * two failed polls in a row, since a firewall reload can cause a single failure.
   */
  get #isUnfenceable(): boolean {
    return this.#unfencedPolls > 1;
  }

  /** Claims or releases the exclusive VIPs, depending on whether the duty includes the lease. */
  take(duty: VipDuty): void {
    if (this.#retired) return;
    this.#awaitsProbe = false;
    if (duty.hold !== null) this.#claimants.probeFirstClaims(this.#misplaced);
    const { vips = [], waiting = [] } = Object.groupBy(
      this.exclusive().filter(
        ({ address }) => !this.#claimants.yielded(address) && !this.#ecmp.controller.holds(address),
      ),
      ({ address }) => (this.#mustWait(address, duty) ? 'waiting' : 'vips'),
    );
    this.#awaitsProbe = waiting.some(
      ({ address }) => this.#claimants.heldBack(address) === PROBING,
    );
    const { hold, reason } = duty;
    this.#vip.set({ vips, awaited: [...this.#elsewhere(), ...waiting], hold, reason });
    if (this.#ecmpAddresses.size > 0) this.#holdEcmp();
  }

  /** Whether the leader must leave this VIP unclaimed for now, and only keep it fenced. */
  #mustWait(address: string, { hold }: VipDuty): boolean {
    if (hold === null) return false;
    // The spec has changed, but this class has put off reading it, and the new spec may no longer
    // have this VIP. Keeping a held VIP for another turn is harmless, but this host must not newly
    // claim a VIP on the basis of the old spec.
    if (this.#isBehind && !this.#vip.holds(address, hold.epoch)) return true;
    if (this.#misplaced.has(address) || this.#unannounced.has(address)) return true;
    return this.#claimants.heldBack(address) !== null;
  }

  /**
   * Passes the ECMP VIPs to their controller. A VIP whose `ecmp` setting has just been turned on is
   * left out until the controller of the exclusive VIPs has released it.
   */
  #holdEcmp(): void {
    const all = this.carried().filter(
      ({ address }) => this.#ecmpAddresses.has(address) && !this.#vip.holds(address),
    );
    const vips = all.filter(({ address }) => !this.#unannounced.has(address));
    // The controller gets a list of VIPs and a *refusal*, a reason to hold none of them. A refusal
    // makes it remove all VIPs in one turn, while an empty list makes it remove them in batches. So
    // if the last ECMP VIPs have left the spec but are still held, it gets an empty list and no
    // refusal.
    const isIdle = vips.length === 0 && (all.length > 0 || !this.#ecmp.controller.holding());
    const problem = isIdle ? (this.impairment() ?? 'no VIP is in ECMP mode') : null;
    const { eligible, reason } = eligibilityOf(this.#deps.view(), { marginMs: 0, problem });
    this.#ecmp.set(eligible ? vips : all, eligible ? null : reason);
  }

  /** This member's grant lasts until `deadline`. */
  extendGrant(deadline: Millis): void {
    this.#ecmp.extend(deadline);
  }

  /**
   * Of the VIPs that a tool such as keepalived still holds (`#awaited`), those that are not on this
   * host, and so can be fenced in advance. If the tool holds a VIP on this very host, a closed
   * fence would cut off that VIP's clients.
   */
  #elsewhere(): readonly VipPlacement[] {
    if (this.#awaited.length === 0) return [];
    const here = this.#deps.table.links().flatMap(({ addresses }) => addresses);
    return this.#awaited.filter((vip) => !here.some(({ address }) => address === vip.address));
  }

  renew(deadline: Millis): void {
    this.#vip.renew(deadline);
  }

  /**
   * A quorum has acknowledged the heartbeat sent at `sentAt`, which can settle a conflict (R12).
   */
  confirmed(sentAt: Millis): void {
    this.#claimants.confirmed(sentAt);
  }

  /**
   * A former leader is back after a silence (R17). If it was a paused virtual machine, it may
   * answer for the VIPs until its old lease runs out, and mislead clients. So this host announces
   * the VIPs now, and once more when that lease must have ended.
   */
  announceAgain(): void {
    const addresses = this.#exclusive.map(({ address }) => address);
    this.#extra.add(addresses, [0, this.#deps.promiseMs()]);
  }

  /**
   * Releases all VIPs for good, because the agent is stopping. Later duties are ignored: if the
   * Raft node has failed, it may still report that this host leads.
   */
  retire(): void {
    this.take({ vips: [], hold: null, reason: 'stopped' });
    this.#retired = true;
    this.#extra.cancel();
    this.#ecmp.stop();
  }

  /**
   * Chooses the interface of each VIP. Returns why this host can hold none of the VIPs, such as
   * their only interface being down, or null.
   */
  place(state: ClusterState): string | null {
    this.#isBehind = this.#mayPlaceLater(state);
    if (this.#isBehind) this.#deps.placeLater();
    const problem = this.#isBehind ? (this.#seen?.problem ?? null) : this.#place(state);
    this.#seen = { state, problem };
    return problem;
  }

  /**
   * Whether to put off the placement. This turn has already applied a new spec or member list, and
   * placing many VIPs as well could delay the lease's renewal. A change of the forbidden VIPs is
   * never put off.
   */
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
    this.#misplaced.clear();
    for (const { address, problem } of this.#placed) {
      if (problem !== null) this.#misplaced.set(address, problem);
    }
    // A VIP that a migration takes over has clients, so its claim must not wait for a probe.
    for (const { address } of this.#awaited) this.noteHeld(address);
    const awaited = state.spec.vips.filter((vip) => vip.interface === nowhere);
    const later = awaited.map((vip) => ({ ...vip, interface: null }));
    this.#awaited = carriedOf(placeVips(later, links, config));
    this.#claimants.listen(this.onLink(), links);
    this.#placeRouted(wanted);
    if (this.#placed.length > 0 && this.#unannounced.size === this.#placed.length)
      return this.impairment();
    const isLost = this.#misplaced.size === this.#placed.length;
    return (isLost ? this.misplacement() : null) ?? this.#claimants.problem();
  }

  /** Why one of the VIPs has no working interface here, or null. */
  misplacement(): string | null {
    return this.#misplaced.values().next().value ?? null;
  }

  /** Whether some VIPs still wait for a later turn to get their interface. */
  isPlacing(): boolean {
    return this.#isPlacing || this.#isBehind;
  }

  /**
   * Whether this host may still hold VIPs that have left the spec. The leader assigns no Service
   * VIP meanwhile, because one of those addresses may now belong to a pool.
   */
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

  /**
   * Why this host cannot fence the VIPs or cannot announce a routed VIP, or null. A host with such
   * an *impairment* keeps trying, but leads only if no other member can do better.
   */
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

  /** The cluster holds this VIP, here or on another member, so its next claim is a failover. */
  noteHeld(address: string): void {
    this.#claimants.recent.note(address);
  }

  /** Probes VIPs that are about to enter the spec, and returns those that a non-member uses. */
  findUsed(vips: readonly VipSpec[]): Promise<readonly Claim[]> {
    const own = vips.filter((vip) => vip.interface !== nowhere);
    const placed = placeVips(own, this.#deps.table.links(), this.#deps.config);
    return this.#claimants.findUsed(carriedOf(placed.filter((it) => !it.isRouted && !it.problem)));
  }

  /** The VIPs that have an interface here. */
  carried(): readonly VipPlacement[] {
    return this.#carried;
  }

  /**
   * The VIPs that have an interface here and are held only by the leader: all but the ECMP VIPs.
   */
  exclusive(): readonly VipPlacement[] {
    return this.#exclusive;
  }

  /** The VIPs that have an interface here, and that clients find by ARP or NDP, not by a route. */
  onLink(): readonly VipPlacement[] {
    return carriedOf(this.#placed.filter(({ isRouted }) => !isRouted));
  }

  /** Each VIP's interface, and what prevents holding it here. */
  placed(): readonly PlacedVip[] {
    return this.#placed.map((vip) => {
      const problem = this.#claimants.yielded(vip.address) ?? this.#unannounced.get(vip.address);
      if (problem !== undefined) return { ...vip, problem };
      const heldBack = this.#claimants.heldBack(vip.address);
      return heldBack === null ? vip : { ...vip, heldBack };
    });
  }

  /**
   * The MAC addresses from which this host might answer for a VIP, so that other members can
   * recognize its frames. Linux answers ARP on any interface, so these include not only the VIPs'
   * interfaces, but also other interfaces in the same subnets.
   */
  macs(links: readonly Link[] = this.#deps.table.links()): readonly string[] {
    const carriers = new Set([
      ...this.#placed.map((vip) => vip.interface),
      ...this.#awaited.map((vip) => vip.interface),
    ]);
    // Every interface has an address in fe80::/64, so that subnet does not show a shared link.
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

  /**
   * Releases the exclusive VIPs and removes the fence. If this host has an unmanaged VIP, the fence
   * stays, closed, because the host would otherwise answer for that VIP beside the next holder.
   */
  stop(): void {
    // Look for unmanaged VIPs again. When this host released a VIP, that also deleted any other
    // program's copy of the address, but a program such as keepalived adds its copy back within a
    // second.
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
