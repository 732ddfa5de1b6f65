/**
 * Finds other hosts that use a control-plane VIP, by connecting two detectors to the cluster state:
 *
 * - {@link ConflictProbe} asks by ARP or NDP whether a VIP is in use, before this host claims it.
 * - {@link Conflicts} listens for other hosts' claims of a VIP.
 *
 * The cluster state tells both detectors which MAC addresses belong to members, and gives each
 * VIP's `onConflict` policy. See rules R7 and R12 in docs/design/lease.md.
 */

import type { Alarm } from '../../base/alarm.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { findVip } from '../../cluster/spec/vip-index.ts';
import { votes } from '../../cluster/state/roles.ts';
import { timingOf } from '../../cluster/timing/timing.ts';
import type { ClusterView } from '../../cluster/view.ts';
import { ConflictProbe } from '../conflict-probe.ts';
import { Conflicts } from '../conflicts.ts';
import type { AnnounceLink, ClaimSource, Link, VipPlacement } from '../ports.ts';

export interface ClaimantDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly link: AnnounceLink;
  readonly source: ClaimSource;
  readonly view: () => ClusterView;
  /**
   * The Raft *promise* with the current timing: how long a voter refuses to elect another leader
   * after a heartbeat. A lease lasts about as long.
   */
  readonly promiseMs: () => Millis;
  readonly holds: (address: string) => boolean;
  /** Announces a held VIP again. */
  readonly defend: (address: string) => void;
  /** Called when a conflict begins or ends, which can change what this host may hold. */
  readonly onChange: () => void;
  /** Called when {@link Claimants.awaitsReplies} becomes false. */
  readonly onRepliesRead: () => void;
}

export class Claimants {
  readonly #deps: ClaimantDeps;
  readonly #probe: ConflictProbe;
  readonly #conflicts: Conflicts;
  #vips: readonly VipPlacement[] = [];
  #ownMacs: ReadonlySet<string> = new Set();

  constructor(deps: ClaimantDeps) {
    const { clock, log, link, holds, defend, onChange, onRepliesRead } = deps;
    this.#deps = deps;
    const term = (): number => deps.view().term;
    this.#probe = new ConflictProbe({
      clock,
      link,
      log,
      holds,
      term,
      onChange,
      onRepliesRead,
      known: () => this.#known(),
    });
    this.#conflicts = new Conflicts({
      clock,
      log,
      holds,
      term,
      defend,
      onChange,
      // A holder that was paused, such as a virtual machine, resumes with the lease that it had
      // before the pause. With `timing: auto`, the cluster may have switched to shorter leases
      // since. So allow at least for a lease of the slow timing profile `wan`.
      staleLeaseMs: () => Math.max(deps.promiseMs(), timingOf('wan').promiseMs),
      isSoleVoter: () => deps.view().state.members.filter(votes).length === 1,
      isOwn: (mac) => this.#ownMacs.has(mac),
      memberOf: (mac) => this.#memberOf(mac),
      policyOf: (address) => findVip(deps.view().state.spec.vips, address)?.onConflict ?? 'defend',
      isProbing: () => this.#probe.isProbing,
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
    this.#ownMacs = new Set(links.flatMap(({ mac }) => (mac === null ? [] : [mac])));
    this.#deps.source.listen(vips, (claim) => this.#conflicts.handleClaim(claim));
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
   * Whether this host has sent a conflict probe, and has not yet read the replies that came back at
   * once. It must not claim a VIP until it has read them.
   */
  get awaitsReplies(): boolean {
    return this.#probe.awaitsReplies;
  }

  /** The conflict that forbids this host to hold any control-plane VIP, or null. */
  problem(): string | null {
    return this.#probe.problem() ?? this.#conflicts.problem();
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
    this.#deps.source.close();
  }

  #known(): ReadonlySet<string> {
    const { members, removedMacs } = this.#deps.view().state;
    return new Set([...members.flatMap(({ macs }) => macs), ...removedMacs]);
  }

  #memberOf(mac: string): string | null {
    const { state, selfId } = this.#deps.view();
    const member = state.members.find(({ id, macs }) => id !== selfId && macs.includes(mac));
    return member?.name ?? null;
  }
}
