/**
 * Finds other hosts that use a control-plane VIP, by connecting two detectors to the cluster state:
 *
 * - {@link ConflictProbe} asks by ARP or NDP whether a VIP is in use, before this host claims it.
 * - {@link Conflicts} listens for other hosts' claims of a VIP.
 *
 * The cluster state tells both detectors which MAC addresses belong to members, and gives each
 * VIP's `onConflict` policy. A reply to the probe blocks the first claim of that one VIP, but not
 * its failover ({@link RecentVips}). See rules R7 and R12 in docs/design/lease.md.
 */

import type { Alarm } from '../../base/alarm.ts';
import type { Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { findVip } from '../../cluster/spec/vip-index.ts';
import { votes } from '../../cluster/state/roles.ts';
import { timingOf } from '../../cluster/timing/timing.ts';
import type { ClusterView } from '../../cluster/view.ts';
import { ConflictProbe } from '../conflict-probe.ts';
import { type ConflictPolicy, Conflicts } from '../conflicts.ts';
import type { AnnounceLink, Claim, ClaimSource, Link, VipPlacement } from '../ports.ts';
import { RecentVips, type RecentVipsDeps } from '../recent-vips.ts';

export interface ClaimantDeps extends RecentVipsDeps {
  readonly log: Logger;
  readonly link: AnnounceLink;
  readonly source: ClaimSource;
  readonly view: () => ClusterView;
  /**
   * The Raft *promise* with the current timing: how long a voter refuses to elect another leader
   * after a heartbeat. A lease lasts about as long.
   */
  readonly promiseMs: () => Millis;
  /** Announces a held VIP again. */
  readonly defend: (address: string) => void;
  /** Called when a conflict begins or ends, which can change what this host may hold. */
  readonly onChange: () => void;
  /** Called when the replies that a probe got at once have been read. */
  readonly onRepliesRead: () => void;
}

export class Claimants {
  readonly recent: RecentVips;
  readonly #deps: ClaimantDeps;
  readonly #probe: ConflictProbe;
  readonly #conflicts: Conflicts;
  #vips: readonly VipPlacement[] = [];
  #links: readonly Link[] = [];

  constructor(deps: ClaimantDeps) {
    this.#deps = deps;
    this.recent = new RecentVips(deps, () => this.#vips.length);
    const term = (): number => deps.view().term;
    this.#probe = new ConflictProbe({
      ...deps,
      term,
      vips: () => this.#vips,
      linkLocalOf: (name) =>
        this.#links
          .find((link) => link.name === name)
          ?.addresses.find(({ address }) => address.startsWith('fe80:'))?.address,
      blocks: (address) => !this.#isDefended(address),
      known: () => this.#known(),
    });
    this.#conflicts = new Conflicts({
      ...deps,
      term,
      // A holder that was paused, such as a virtual machine, resumes with the lease that it had
      // before the pause. With `timing: auto`, the cluster may have switched to shorter leases
      // since. So allow at least for a lease of the slow timing profile `wan`.
      staleLeaseMs: () => Math.max(deps.promiseMs(), timingOf('wan').promiseMs),
      isSoleVoter: () => deps.view().state.members.filter(votes).length === 1,
      isOwn: (mac) => this.#links.some((link) => link.mac === mac),
      memberOf: (mac) => this.#memberOf(mac),
      policyOf: (address) => this.#policyOf(address),
      isProbing: (address) => this.#probe.isProbing(address),
      probe: () => this.#probe.run(this.#vips),
    });
  }

  /** For the metrics: other hosts' conflicting claims, plus non-members that answered a probe. */
  get conflicts(): number {
    return this.#conflicts.total + this.#probe.conflicts();
  }

  /** Listens for other hosts' claims of these VIPs, and stops listening for any other VIP. */
  listen(vips: readonly VipPlacement[], links: readonly Link[]): void {
    this.#vips = vips;
    this.#links = links;
    this.#deps.source.listen(vips, (claim) => {
      if (this.#memberOf(claim.mac) !== null) this.recent.note(claim.address);
      this.#conflicts.handleClaim(claim);
    });
  }

  /**
   * Call when this host has claimed a VIP. The previous holder's last announcements may still be
   * queued in the socket, and would look like a conflict, so this discards them.
   */
  claimed(): void {
    this.#deps.source.forget();
  }

  /** A quorum has acknowledged the heartbeat that this host sent at `sentAt`. */
  confirmed(sentAt: Millis): void {
    this.recent.confirmed(sentAt);
    // Raft is in the middle of a step when it calls this. Settling a conflict can make this host
    // give up its leadership, which calls back into Raft, so that is left to a timer.
    if (sentAt > 0 && this.#conflicts.awaitsQuorum)
      this.#deps.clock.after(0, () => this.#conflicts.confirmed(sentAt));
  }

  /** Asks whether another host uses any of the VIPs. Called when this host starts an election. */
  probe(): void {
    void this.#probe.run(this.#vips);
  }

  /**
   * Probes the VIPs whose claim would be a first claim, and has not been put in doubt already.
   *
   * @param misplaced the VIPs whose interface is missing or down
   */
  probeFirstClaims(misplaced: ReadonlyMap<string, string>): void {
    const isDue = ({ address }: VipPlacement): boolean =>
      !this.recent.has(address) && !misplaced.has(address) && this.#probe.doubt(address) === null;
    void this.#probe.run(this.#vips.filter(isDue));
  }

  /**
   * Probes addresses that are about to enter the spec, and returns those that a non-member uses.
   * The others need no second probe before their first claim. A former member counts as a
   * non-member here, because it cannot be the previous holder of a new VIP.
   */
  async findUsed(vips: readonly VipPlacement[]): Promise<readonly Claim[]> {
    const used: Claim[] = [];
    for (const [address, macs] of await this.#probe.ask(vips)) {
      const mac = macs.find((it) => this.#memberOf(it) === null);
      if (mac === undefined) this.recent.note(address);
      else used.push({ address, mac });
    }
    return used;
  }

  /** Why the probe keeps this host from claiming this one VIP, or null. */
  heldBack(address: string): string | null {
    const doubt = this.#probe.doubt(address);
    return doubt === null || this.#isDefended(address) ? null : doubt;
  }

  /** The conflict with a member that forbids this host to hold any control-plane VIP, or null. */
  problem(): string | null {
    return this.#conflicts.problem();
  }

  /** Why this VIP is left to a non-member for now (`onConflict: yield`), or null if it is not. */
  yielded(address: string): string | null {
    return this.#conflicts.yielded(address);
  }

  alarms(): readonly Alarm<'vip-conflict'>[] {
    return [...this.#probe.alarms(), ...this.#conflicts.alarms()];
  }

  stop(): void {
    this.#probe.stop();
    this.#conflicts.stop();
    this.recent.stop();
    this.#deps.source.close();
  }

  #policyOf(address: string): ConflictPolicy {
    return findVip(this.#deps.view().state.spec.vips, address)?.onConflict ?? 'defend';
  }

  /** Whether this host would hold the VIP even if a non-member replied to a probe. */
  #isDefended(address: string): boolean {
    if (this.#deps.holds(address)) return true;
    return this.recent.has(address) && this.#policyOf(address) === 'defend';
  }

  /**
   * This member's own MACs are left out. A probe never reports a reply from this host, so such a
   * reply comes from the machine of which this host is a copy.
   */
  #known(): ReadonlySet<string> {
    const { state, selfId } = this.#deps.view();
    const others = state.members.flatMap(({ id, macs }) => (id === selfId ? [] : macs));
    return new Set([...others, ...state.removedMacs]);
  }

  #memberOf(mac: string): string | null {
    const { state, selfId } = this.#deps.view();
    const member = state.members.find(({ id, macs }) => id !== selfId && macs.includes(mac));
    return member?.name ?? null;
  }
}
