/**
 * Detects address conflicts: probes before a claim (R7) and listens for other hosts' claims (R12),
 * with the members' MACs and the VIPs' policies from the cluster state.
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
  readonly promiseMs: () => Millis;
  readonly holds: (address: string) => boolean;
  readonly defend: (address: string) => void;
  /** Called when this host's eligibility may have changed. */
  readonly onChange: () => void;
  /** Called when the immediate replies to a probe have been read. */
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
      // `auto` may have shortened the timing during the pause.
      staleLeaseMs: () => Math.max(deps.promiseMs(), timingOf('wan').promiseMs),
      isSoleVoter: () => deps.view().state.members.filter(votes).length === 1,
      isOwn: (mac) => this.#ownMacs.has(mac),
      memberOf: (mac) => this.#memberOf(mac),
      policyOf: (address) => findVip(deps.view().state.spec.vips, address)?.onConflict ?? 'defend',
      isProbing: () => this.#probe.isProbing,
      probe: () => this.#probe.run(this.#vips),
    });
  }

  /** The number of conflicting claims and of non-members that replied to a probe. */
  get conflicts(): number {
    return this.#conflicts.total + this.#probe.conflicts();
  }

  /** Listens for claims of exactly these VIPs. */
  listen(vips: readonly VipPlacement[], links: readonly Link[]): void {
    this.#vips = vips;
    this.#ownMacs = new Set(links.flatMap(({ mac }) => (mac === null ? [] : [mac])));
    this.#deps.source.listen(vips, (claim) => this.#conflicts.handleClaim(claim));
  }

  /** This host has claimed a VIP, so the previous holder's earlier frames are not conflicts. */
  claimed(): void {
    this.#deps.source.forget();
  }

  /** The round that was sent at `sentAt` has renewed the lease. */
  confirmed(sentAt: Millis): void {
    // A release changes this host's eligibility, which must not happen inside a step of Raft.
    if (sentAt > 0 && this.#conflicts.awaitsQuorum)
      this.#deps.clock.after(0, () => this.#conflicts.confirmed(sentAt));
  }

  /** Probes all VIPs, at the start of a campaign. */
  probe(): void {
    void this.#probe.run(this.#vips);
  }

  /** Whether a claim must wait for the immediate replies to a probe. */
  get awaitsReplies(): boolean {
    return this.#probe.awaitsReplies;
  }

  /** Why this host must hold nothing, or null. */
  problem(): string | null {
    return this.#probe.problem() ?? this.#conflicts.problem();
  }

  /** Why no member may currently hold this VIP, or null. */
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
