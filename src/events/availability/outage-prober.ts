/**
 * Measures how long a VIP is down. While the cluster is healthy, the prober is idle, because
 * heartbeats and the members' periodic probes would reveal an outage. On any sign of one, it
 * connects to the VIP like a client, first every few milliseconds and then with backoff, until the
 * VIP responds.
 */

import type { CatchAndLog } from '../../base/catch-and-log.ts';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { memberById, memberName } from '../../cluster/state/state.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { Connect } from '../../vip/agent/reachability.ts';
import type { LeaderLiveness } from '../agent/leader-liveness.ts';
import { type Evidence, localProblem } from './blame.ts';
import { type Outage, SuspectedOutage } from './suspected-outage.ts';

/** The probe interval, as a ratio of the time spent probing so far. */
const BACKOFF_RATIO = 0.05;
const MIN_INTERVAL_MS: Millis = 10;
const MAX_INTERVAL_MS: Millis = 5_000;
/** Added to the minimum interval for each VIP. */
const PER_VIP_MS: Millis = 3;
/**
 * After the holder has released the VIPs, probes pause for up to this long, so that they do not
 * delay the election of the next holder.
 */
const CAMPAIGN_MS: Millis = 100;
/**
 * Probes pause while the next holder is elected (`CAMPAIGN_MS`). Once the new leader is heard, they
 * resume after at most this long. By then it has claimed the VIP and served the waiting clients.
 */
const SUCCESSION_MS: Millis = 20;
/** The probe timeout, ample for a host on the same network. */
const PROBE_TIMEOUT_MS: Millis = 250;
/** A timer that fires more than this late means that this process stalled. */
const LATE_MS: Millis = 20;
/**
 * If the leader's heartbeats were lost along with the probes, this host may have been cut off. Its
 * probes can then go on failing for a while after the heartbeats resume, because the kernel retries
 * ARP and NDP only once a second. So only probes that still fail this long after the heartbeats
 * have resumed show that the VIP itself is down.
 */
const RECOVERED_MS: Millis = 1_500;
/**
 * After an outage longer than this, the other members are asked whether they reached the VIP, to
 * learn whether only this host was affected. They probe only periodically, and may have made no
 * probe during a shorter outage.
 */
const OTHERS_PROBE_MS: Millis = 15_000;
/**
 * When this host sees a new cluster's first API server become healthy, the holder may need this
 * much longer to see the same. Until then, failed probes are no outage.
 */
const FIRST_SERVER_GRACE_MS: Millis = 15_000;

export type Cause = 'moved' | 'refused' | 'silent';

export interface Unanswered {
  readonly address: string;
  readonly atWallMs: number;
  readonly forMs: Millis;
  readonly cause: Cause;
  readonly reason: string;
  /** False if the problem was local to this host. */
  readonly counts: boolean;
}

export interface Target {
  readonly address: string;
  readonly port: number;
  /**
   * Set, to the reason, while no member is allowed to hold the VIP. The VIP is then not probed,
   * because another device may have the address by now.
   */
  readonly withdrawn?: string;
}

export interface OutageProberDeps {
  readonly clock: Clock;
  readonly catchAndLog: CatchAndLog;
  readonly node: Pick<ClusterNode, 'view' | 'onView'>;
  readonly liveness: Pick<LeaderLiveness, 'steadySince' | 'heardAt' | 'electionAt' | 'endBefore'>;
  /** Each VIP, with the port of one of its frontends. */
  readonly targets: () => readonly Target[];
  readonly connect: Connect;
  /**
   * Whether a new cluster still waits for its first healthy API server. Failed probes are expected
   * then, and are no outage.
   */
  readonly awaitsFirstServer: () => boolean;
  /** Why this host cannot use the VIPs' links, or null. */
  readonly linkProblem: () => string | null;
  /** Whether other members reach the VIP; null if unknown. */
  readonly othersReach: (address: string) => Promise<boolean | null>;
  readonly onUnanswered: (unanswered: Unanswered) => void;
}

interface Leadership {
  readonly leader: string;
  readonly term: number;
}

interface Watch {
  suspicion: SuspectedOutage;
  /**
   * When this host was last still waiting for the cluster's first API server. Null once the VIP is
   * expected to answer.
   */
  awaitedAt: Millis | null;
  readonly target: Target;
  /** The leadership when probing began. */
  readonly leadership: Leadership | null;
  /** Why this host could not use the VIP's link, if that happened. */
  linkProblem: string | null;
  /**
   * Why no member was allowed to hold the VIP, if that happened. Such an outage is never blamed on
   * this host.
   */
  withdrawn?: string;
}

export class OutageProber {
  readonly #deps: OutageProberDeps;
  readonly #watches = new Map<string, Watch>();
  #leadership: Leadership | null = null;
  #beganAt: Millis = 0;
  #timer: Timer | null = null;
  #dueAt: Millis = 0;
  /** No probes are sent before this time, while the leader hands over. */
  #quietUntil: Millis = Number.NEGATIVE_INFINITY;
  #stopWatching: () => void = () => undefined;
  /** Read from the kernel once per round of probes. */
  #links: { readonly problem: string | null } | null = null;
  #isStopped = false;

  constructor(deps: OutageProberDeps) {
    this.#deps = deps;
  }

  start(): void {
    const { catchAndLog, node } = this.#deps;
    this.#stopWatching = node.onView(catchAndLog((view) => this.#viewChanged(view)));
    this.#viewChanged(node.view());
  }

  #viewChanged({ role, leader, term, selfId }: ClusterView): void {
    const { clock, liveness } = this.#deps;
    if (role === 'pre-candidate' || role === 'candidate') this.suspectSilence();
    if (leader === null) return;
    const before = this.#leadership;
    const isAnother = before !== null && before.leader !== leader && before.leader !== selfId;
    const silentMs = isAnother ? (liveness.endBefore(term)?.silentMs ?? null) : null;
    // The old leader fell silent instead of handing over. No election succeeds before its lease has
    // ended, so the VIP was certainly down, whatever the probes show.
    if (silentMs !== null) {
      this.suspect((suspicion) =>
        suspicion.gone(clock.now() - silentMs, 'its holder stopped sending heartbeats'),
      );
    }
    this.#leadership = { leader, term };
    if (before?.term !== term && clock.now() < this.#quietUntil) this.probeSoon();
  }

  /** Heartbeats have stopped, so the VIPs may be down. */
  suspectSilence(): void {
    const { node, liveness } = this.#deps;
    // The outage is normally dated from the last heartbeat that this host received. That is wrong
    // if this host was itself the leader, because it received none during its own term. A former
    // leader dates the outage from its own release of the VIPs instead.
    const heardAt = this.#leadership?.leader === node.view().selfId ? null : liveness.heardAt;
    this.suspect((suspicion) => {
      if (heardAt !== null) suspicion.silentSince(heardAt);
    });
  }

  /** Probes the VIPs until they respond. */
  suspect(note: (suspicion: SuspectedOutage) => void = () => undefined): void {
    if (this.#isStopped) return;
    if (this.#watches.size === 0) this.#beganAt = this.#deps.clock.now();
    const awaitedAt = this.#deps.awaitsFirstServer() ? this.#deps.clock.now() : null;
    for (const target of this.#deps.targets()) {
      const known = this.#watches.get(target.address);
      const fresh = {
        suspicion: new SuspectedOutage(),
        target,
        leadership: this.#leadership,
        linkProblem: null,
        awaitedAt,
      };
      const watch: Watch = known ?? fresh;
      this.#watches.set(target.address, watch);
      note(watch.suspicion);
      if (target.withdrawn === undefined) continue;
      watch.withdrawn = target.withdrawn;
      watch.suspicion.gone(this.#deps.clock.now(), target.withdrawn);
    }
    if (this.#watches.size > 0) this.#probeAfter(0);
  }

  /**
   * Call when the holder has released the VIPs, which makes an outage certain. The successor needs
   * this host's vote, and probing could delay that. So probes wait until there is a new leader, or
   * until the election is overdue.
   */
  released(why: string): void {
    const now = this.#deps.clock.now();
    this.#quietUntil = now + CAMPAIGN_MS;
    this.suspect((suspicion) => suspicion.gone(now, why));
  }

  /** The VIPs may be back soon: resets the backoff. */
  probeSoon(): void {
    if (this.#watches.size === 0) return;
    this.#beganAt = this.#deps.clock.now();
    this.#quietUntil = Math.min(this.#quietUntil, this.#beganAt + SUCCESSION_MS);
    this.#probeAfter(0);
  }

  /** The ongoing outages. */
  present(): readonly Unanswered[] {
    const now = this.#deps.clock.now();
    return [...this.#watches.values()].flatMap((watch) => {
      const outage = watch.awaitedAt === null ? watch.suspicion.present(now) : null;
      return outage === null ? [] : [this.#classify(watch, outage, null)];
    });
  }

  /** Reports ongoing outages up to now. */
  stop(): void {
    for (const unanswered of this.present()) this.#deps.onUnanswered(unanswered);
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#stopWatching();
    this.#watches.clear();
  }

  #probeAfter(delayMs: Millis): void {
    const { clock, catchAndLog } = this.#deps;
    this.#timer?.cancel();
    const now = clock.now();
    this.#dueAt = Math.max(now + delayMs, this.#quietUntil);
    const probe = catchAndLog(() => this.#probeAll());
    this.#timer = clock.after(this.#dueAt - now, probe);
  }

  #probeAll(): void {
    const { clock, catchAndLog, node, targets } = this.#deps;
    const failed = catchAndLog((error: unknown) => {
      throw error;
    });
    const now = clock.now();
    const lateMs = now - this.#dueAt;
    this.#links = null;
    const present = new Map(targets().map((target) => [target.address, target]));
    const { role, lease } = node.view();
    const mayClaim = role !== 'follower' && lease.deadline === 0;
    const isBusy = mayClaim && now - this.#beganAt < CAMPAIGN_MS;
    const isAwaited = this.#deps.awaitsFirstServer();
    for (const [address, watch] of this.#watches) {
      this.#trackFirstServer(watch, now, isAwaited);
      if (lateMs > LATE_MS) watch.suspicion.absent(lateMs);
      if (!present.has(address)) this.#watches.delete(address);
      else if (!isBusy && present.get(address)?.withdrawn === undefined)
        this.#probe(watch).catch(failed);
    }
    if (this.#watches.size === 0) return;
    const pauseMs = Math.max(MIN_INTERVAL_MS, PER_VIP_MS * this.#watches.size);
    this.#probeAfter(
      Math.min(MAX_INTERVAL_MS, Math.max(pauseMs, (now - this.#beganAt) * BACKOFF_RATIO)),
    );
  }

  /**
   * The wait for the cluster's first API server is no outage. Failed probes count only from
   * `FIRST_SERVER_GRACE_MS` after that wait has ended.
   */
  #trackFirstServer(watch: Watch, now: Millis, isAwaited: boolean): void {
    if (isAwaited) watch.awaitedAt = now;
    if (watch.awaitedAt === null || now - watch.awaitedAt < FIRST_SERVER_GRACE_MS) return;
    watch.awaitedAt = null;
    watch.suspicion = new SuspectedOutage();
  }

  async #probe(watch: Watch): Promise<void> {
    const { clock, connect } = this.#deps;
    const { address, port } = watch.target;
    const sentAt = clock.now();
    watch.suspicion.asked(sentAt);
    const why = await connect(address, port, PROBE_TIMEOUT_MS);
    if (this.#watches.get(address) !== watch) return;
    if (this.#deps.targets().some((it) => it.address === address && it.withdrawn)) return;
    if (why !== null) {
      this.#links ??= { problem: this.#deps.linkProblem() };
      watch.linkProblem ??= this.#links.problem;
      watch.suspicion.failed(why.reason, why.code);
      return;
    }
    const outage = watch.suspicion.answered(sentAt);
    // Although the VIP has answered, probing stops only if this host leads or gets regular
    // heartbeats. Without a steady leader, the VIP may be about to go down.
    if (this.#isLeader() || this.#deps.liveness.steadySince !== null) this.#watches.delete(address);
    const wasAwaited = watch.awaitedAt !== null;
    watch.awaitedAt = null;
    if (outage !== null && !wasAwaited) await this.#report(watch, outage);
  }

  #isLeader(): boolean {
    const { role, quorum } = this.#deps.node.view();
    return role === 'leader' && quorum;
  }

  async #report(watch: Watch, outage: Outage): Promise<void> {
    const { othersReach, onUnanswered } = this.#deps;
    const isLong = outage.to - outage.from > OTHERS_PROBE_MS;
    const others = isLong ? await othersReach(watch.target.address) : null;
    onUnanswered(this.#classify(watch, outage, others));
  }

  #classify(watch: Watch, outage: Outage, othersReached: boolean | null): Unanswered {
    const { clock } = this.#deps;
    const { from, to, why } = outage;
    const problem = watch.withdrawn
      ? null
      : localProblem(this.#evidence(watch, outage, othersReached));
    const moved = watch.withdrawn ? null : this.#moveSince(watch.leadership);
    const isSilent = moved === null && outage.code !== 'connection-refused';
    return {
      address: watch.target.address,
      atWallMs: Math.round(clock.wallNow() - (clock.now() - from)),
      forMs: Math.round(to - from),
      cause: isSilent ? 'silent' : moved === null ? 'refused' : 'moved',
      reason: watch.withdrawn ?? problem ?? moved ?? why,
      counts: problem === null,
    };
  }

  #evidence(
    { leadership, linkProblem }: Watch,
    { from, to }: Outage,
    othersReached: boolean | null,
  ): Evidence {
    const { node, liveness } = this.#deps;
    const { selfId, leader, term, state } = node.view();
    const steadySince = liveness.steadySince ?? Number.POSITIVE_INFINITY;
    return {
      othersReached,
      linkProblem,
      heardLeader: leader === selfId || steadySince <= from || to - steadySince > RECOVERED_MS,
      isSameTerm: leadership !== null && leadership.leader === leader && leadership.term === term,
      sawElection: liveness.electionAt >= from || memberById(state, selfId)?.role !== 'voter',
    };
  }

  /** Describes the change of holder since `before`; null if there was none. */
  #moveSince(before: Leadership | null): string | null {
    const { state, leader, term } = this.#deps.node.view();
    if (before === null || leader === null || before.term === term) return null;
    const nameOf = (id: string): string => memberName(state, id);
    return leader === before.leader
      ? `${nameOf(leader)} had lost its lease`
      : `it moved from ${nameOf(before.leader)} to ${nameOf(leader)}`;
  }
}
