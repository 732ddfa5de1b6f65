/**
 * Keeps account of the VIPs' downtime. On any sign of an outage, it starts the outage prober, which
 * connects to the VIPs until they answer, and records the results as events. The signs are missed
 * heartbeats, a handover, a change of a backend, and a failed periodic probe.
 */

import type { CatchAndLog } from '../../base/catch-and-log.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { isOpenToMembers } from '../../cluster/spec/frontend-options.ts';
import { unleasedVips } from '../../cluster/state/lan.ts';
import { isSpeaker } from '../../cluster/state/roles.ts';
import { memberById } from '../../cluster/state/state.ts';
import type { StatusDocument, UnansweredStatus } from '../../cluster/status/document.ts';
import type { ObservationReport } from '../../cluster/status/observations.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { JournalPage } from '../../storage/journal.ts';
import type { Connect } from '../../vip/agent/reachability.ts';
import type { VipController } from '../../vip/controller.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { LeaderLiveness } from '../agent/leader-liveness.ts';
import type { FormerAgent, Recorder } from '../agent/recorder.ts';
import { decodeRecords } from '../record.ts';
import { type CauseShare, Figure } from './figure.ts';
import { OutageProber, type Target, type Unanswered } from './outage-prober.ts';

/** The event kind. */
const UNANSWERED = 'vip.unanswered';
/** Enough bytes for the first line of a page of the event log, however long that line is. */
const FIRST_LINE_BYTES = 8 * 1024;
const HANDED_OVER = 'its holder handed over';
const UNLEASED = 'it had no DHCP lease';

export interface AvailabilityDeps {
  readonly clock: Clock;
  readonly catchAndLog: CatchAndLog;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'raftStatus'>;
  readonly liveness: LeaderLiveness;
  readonly recorder: Pick<Recorder, 'note' | 'read'>;
  readonly vip: Pick<VipController, 'onChange' | 'eligibility'>;
  /** The VIPs that have an interface here. */
  readonly carried: () => readonly VipPlacement[];
  readonly connect: Connect;
  readonly awaitsFirstServer: () => boolean;
  readonly onOutageEnd?: (() => void) | undefined;
  readonly statusOf: (id: string) => Promise<Pick<StatusDocument, 'self' | 'vips'>>;
}

/**
 * The most VIPs whose outages are timed. Timing an outage takes frequent connections, which would
 * be too many for all VIPs of a large spec. The first VIPs are enough, since all control-plane VIPs
 * move together.
 */
const MAX_TARGETS = 32;
const SAME_CHANGE_MS: Millis = 5;

export class Availability {
  readonly #deps: AvailabilityDeps;
  readonly #outageProber: OutageProber;
  readonly #figure: Figure;
  /** The VIPs that have lost their DHCP lease. */
  #unleased: readonly string[] = [];
  #cached: { frontends: unknown; vips: unknown; targets: readonly Target[] } | null = null;

  constructor(deps: AvailabilityDeps) {
    const { clock, catchAndLog, node, liveness, awaitsFirstServer, vip } = deps;
    this.#deps = deps;
    this.#figure = new Figure(clock.wallNow());
    this.#outageProber = new OutageProber({
      clock,
      catchAndLog,
      node,
      liveness,
      awaitsFirstServer,
      targets: () => this.#targets(),
      connect: deps.connect,
      linkProblem: () => {
        const { eligible, reason } = vip.eligibility();
        return eligible ? null : reason;
      },
      othersReach: (address) => this.#othersReach(address),
      onUnanswered: (unanswered) => this.#note(unanswered),
    });
  }

  start(): void {
    const { catchAndLog, clock, liveness, node, vip } = this.#deps;
    this.#outageProber.start();
    node.onView(catchAndLog((view) => this.#followLeases(view)));
    this.#followLeases(node.view());
    liveness.listen({
      onRelease: catchAndLog(() => this.#outageProber.released(HANDED_OVER)),
      onSilence: catchAndLog(() => this.#outageProber.suspectSilence()),
      onReturn: catchAndLog(() => this.#outageProber.probeSoon()),
    });
    let last: { readonly held: boolean; readonly at: Millis } | null = null;
    vip.onChange(
      catchAndLog(({ address, held, reason }) => {
        // The release of one VIP normally means that all are moving. That is not so if the VIP was
        // removed from the spec, so such a release is ignored.
        if (!held && !this.#isInSpec(address)) return;
        // A thousand VIPs may change together, and each call below covers them all. So react only
        // to the first change of such a burst.
        const at = clock.now();
        if (last?.held === held && at - last.at < SAME_CHANGE_MS) return;
        last = { held, at };
        if (held) this.#outageProber.probeSoon();
        else this.#outageProber.released(reason);
      }),
    );
  }

  /**
   * Loads the recorded outages. It may also add one for the time in which this agent was stopped:
   * if the other voters are too few for a quorum, the VIP must have been down for all that time.
   */
  async resume(former: FormerAgent | null): Promise<void> {
    const { clock, node, recorder } = this.#deps;
    if (former !== null) this.#figure.noteRestart();
    const offMs = former?.end === 'stopped' ? clock.wallNow() - former.lastWallMs : 0;
    const { voters } = node.raftStatus().config;
    const isNeeded = voters.length - 1 <= voters.length / 2;
    if (isNeeded && offMs > 0) {
      this.#outageProber.suspect((suspicion) =>
        suspicion.gone(clock.now() - offMs, 'the agent was stopped'),
      );
    }
    // Read the event log from its end backwards. Events that this process appends meanwhile are
    // then never reached, and so are not counted twice.
    for (let page: JournalPage | null = null; page?.hasMore !== false; ) {
      page = await recorder.read({ after: null, before: page?.start ?? null });
      const [first] = decodeRecords(page.lines.subarray(0, FIRST_LINE_BYTES));
      if (first !== undefined) this.#figure.checkedAt(first.atWallMs);
      this.#figure.restore(decodeRecords(page.lines, UNANSWERED));
    }
  }

  /** Takes the results of the periodic probes. */
  observed({ observations }: Pick<ObservationReport, 'observations'>): void {
    if (observations.some(({ reached }) => !reached)) this.suspect();
  }

  /** Starts probing the VIPs. */
  suspect(): void {
    this.#outageProber.suspect();
  }

  stop(): void {
    this.#deps.liveness.listen(null);
    this.#outageProber.stop();
  }

  /** Null for a VIP that this host does not probe. */
  of(address: string): UnansweredStatus | null {
    if (!this.#targets().some((target) => target.address === address)) return null;
    return this.#figure.of(address, this.#deps.clock.wallNow(), this.#outageProber.present());
  }

  shares(address: string): readonly CauseShare[] {
    const targets = this.#targets();
    const isMany = this.#deps.carried().length > MAX_TARGETS;
    if (isMany && !targets.some((target) => target.address === address)) return [];
    return this.#figure.shares(address, this.#deps.clock.wallNow(), this.#outageProber.present());
  }

  #isInSpec(address: string): boolean {
    return this.#deps.node.view().state.spec.vips.some((it) => it.address === address);
  }

  #followLeases({ state, selfId, quorum }: ClusterView): void {
    // Judge the DHCP leases only with a quorum. Without one, the state may be an outdated one from
    // before this agent restarted.
    if (!quorum || (state.lan === undefined && this.#unleased.length === 0)) return;
    if (isSpeaker(memberById(state, selfId))) return;
    // Count only the VIPs that have had a DHCP lease. The wait for the first one is no outage.
    const unleased = unleasedVips(state).filter((vip) =>
      state.lan?.leases.some(({ address, server }) => address === vip && server !== ''),
    );
    if (unleased.join() === this.#unleased.join()) return;
    this.#unleased = unleased;
    this.#cached = null;
    this.#outageProber.suspect();
    this.#outageProber.probeSoon();
  }

  #targets(): readonly Target[] {
    const { node, carried } = this.#deps;
    const { frontends } = node.view().state.spec;
    const vips = carried();
    if (vips.length + this.#unleased.length === 0) return [];
    if (this.#cached?.frontends === frontends && this.#cached.vips === vips) {
      return this.#cached.targets;
    }
    const byVip = Map.groupBy(frontends.filter(isOpenToMembers), ({ vip }) => vip);
    const targets = [...new Set([...this.#unleased, ...vips.map(({ address }) => address)])]
      .flatMap((address) => {
        const port = byVip.get(address)?.[0]?.port;
        if (port === undefined) return [];
        return [
          { address, port, ...(this.#unleased.includes(address) && { withdrawn: UNLEASED }) },
        ];
      })
      .slice(0, MAX_TARGETS);
    this.#cached = { frontends, vips, targets };
    return targets;
  }

  async #othersReach(address: string): Promise<boolean | null> {
    const { leader, selfId, state } = this.#deps.node.view();
    if (leader === null || leader === selfId) return null;
    try {
      const { vips } = await this.#deps.statusOf(leader);
      const seen = vips.find((each) => each.address === address)?.observedBy ?? {};
      const own = memberById(state, selfId)?.name;
      const others = Object.entries(seen).filter(([name, reached]) => {
        return name !== own && reached !== null;
      });
      return others.length === 0 ? null : others.some(([, reached]) => reached === true);
    } catch {
      return null;
    }
  }

  #note(unanswered: Unanswered): void {
    const { address, atWallMs, ...facts } = unanswered;
    this.#deps.onOutageEnd?.();
    if (facts.forMs < 1) return;
    this.#figure.add(unanswered);
    this.#deps.recorder.note(UNANSWERED, { address, ...facts }, atWallMs);
  }
}
