/**
 * The leader's side of grants: answers the members' requests for grants, and moves Service VIPs.
 * The rules G1 to G7 are in docs/design/grants.md.
 *
 * Each request also *reports* the member's health, and how far the member has applied the log. The
 * *ledger* (ledger.ts) records the reports and the grants. Whenever something has changed, the
 * grantor runs a *placement* (placement.ts), and proposes its result as one log entry.
 *
 * Suppose that n1 holds a VIP and loses power. One grant length after its last report, n1 is no
 * longer *live*, and a placement *revokes* its VIP. By then n1's last grant has expired too, so the
 * next placement assigns the VIP to n2.
 */

import type { Clock, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { queueLater } from '../../base/slices.ts';
import { MANY_SERVICE_VIPS } from '../../base/thresholds.ts';
import type { Grant, GrantNotice, GrantRequest } from '../../raft/message.ts';
import type { Millis, NodeId, Term } from '../../raft/types.ts';
import type { ClusterNode } from '../node/node.ts';
import { usesEcmp } from '../spec/routing.ts';
import { revocationStamp } from '../state/former-owners.ts';
import { pathBetween } from '../state/link-test.ts';
import { votes } from '../state/roles.ts';
import { noServices, type PlaceVips } from '../state/services.ts';
import { type ClusterState, memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';
import { AutoRebalance } from './auto-rebalance.ts';
import { faultOf, hasSeenProxy, nextForwarding } from './forwarding.ts';
import { handoverTimes } from './handover-times.ts';
import type { Host } from './host.ts';
import { GrantLedger } from './ledger.ts';
import { grantLengthMs, hasShortGrants, mayShortenGrants } from './length.ts';
import { Maintenance } from './maintenance.ts';
import { MoveReasons } from './move-reasons.ts';
import { Notices } from './notices.ts';
import { MAX_PLANNED_MOVES, place } from './placement.ts';
import { StandIns } from './stand-ins.ts';
import { Unattended } from './unattended.ts';

/** After a proposal has failed, the next placement waits this long. */
const RETRY_MS: Millis = 250;
/**
 * The grantor checks at every heartbeat whether a member is still live. If a member will stop being
 * live within this time, about one heartbeat on a LAN, a timer is set for that moment. Waiting for
 * the next heartbeat would lengthen the failover.
 */
const LAPSE_SOON_MS: Millis = 60;
/**
 * Many VIPs move in batches. After a full batch has been assigned to new holders, the leader pauses
 * this long before it revokes the next batch. Otherwise VIPs would be revoked faster than their new
 * holders can bring them up, and each batch would be down for longer than the one before.
 */
const BATCH_PAUSE_MS: Millis = 60;
/**
 * A cluster's only voter becomes leader as soon as it starts. If its host is busy, the other
 * members' TLS handshakes can take longer than a grant. Their first reports would come too late,
 * and the leader would revoke all their VIPs. So for this long, the leader keeps waiting for the
 * reports of members that are still connecting. The whole wait must stay below 10 s: a member that
 * has adopted a VIP while there was no leader keeps it for only that long (rule K5 in
 * docs/design/without-quorum.md).
 */
const CONNECTING_MS: Millis = 7_000;

export interface GrantorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: Pick<
    ClusterNode,
    'view' | 'propose' | 'timing' | 'hasAppliedCommitted' | 'isRunning'
  >;
  /**
   * Whether this host is still releasing control-plane VIPs that were removed from the spec. A pool
   * may now contain those addresses, so no Service VIP is placed until they are released.
   */
  readonly isWithdrawing?: () => boolean;
  /** The members whose agent has accepted this agent's connection, but has sent no message yet. */
  readonly connectingIds?: (() => readonly NodeId[]) | undefined;
  /** The members whose host refuses this agent's connection, because no agent runs there. */
  readonly refusingIds?: (() => readonly NodeId[]) | undefined;
}

/**
 * Every member has a grantor, which acts only while that member leads.
 *
 * Invariants:
 *
 * - No grant is issued, and no placement begins, unless this member has the leader's lease.
 * - At most one of this class's proposals is under way at a time, so each placement sees the result
 *   of the one before.
 * - Nothing that the members have reported outlasts the term. The first call of {@link #ledger} in
 *   a term replaces `#current` and the five helpers from `#notices` to `#standIns`.
 */
export class Grantor {
  readonly reasons = new MoveReasons();
  readonly #deps: GrantorDeps;
  /** The ledger of the last term in which this member led; null if it has never led. */
  #current: { readonly term: Term; readonly ledger: GrantLedger } | null = null;
  /**
   * What the last placement saw. {@link check} runs no new one while that is unchanged. Set by
   * {@link #place}, and cleared by {@link #schedule} and in a new term.
   */
  #placed: { readonly state: ClusterState; readonly fingerprint: string } | null = null;
  /**
   * The last other member that this one has seen as leader. If this member is elected next, its new
   * ledger suspects that former leader of having failed, and waits less long for its report. Set by
   * {@link check}, and cleared once the new ledger has been created.
   */
  #formerLeader: NodeId | null = null;
  /** Starts the next placement. Set by {@link #schedule}, and cleared when it fires. */
  #timer: Timer | null = null;
  #notices = new Notices();
  #rebalance = new AutoRebalance();
  #maintenance = new Maintenance();
  #unattended = new Unattended();
  #standIns = new StandIns();
  /** Set while {@link #propose} waits for its entry to be committed. */
  #isProposing = false;
  /**
   * Whether there are so many VIPs that a placement takes long, and must queue with other long work
   * so that the lease is renewed in between. Recomputed by {@link check}.
   */
  #hasMany = false;

  constructor(deps: GrantorDeps) {
    this.#deps = deps;
  }

  /**
   * Records a member's report, and issues a grant if the member may have one; see {@link latest}.
   */
  request(id: NodeId, request: GrantRequest): void {
    const view = this.#deps.node.view();
    const ledger = this.#ledger(view);
    if (ledger === null || memberById(view.state, id) === undefined) return;
    const revokedAt = view.state.services?.revokedAt.get(id) ?? 0;
    const releases = ledger.applied(id) < Math.min(revokedAt, request.applied);
    if (ledger.note(id, request, view.appliedIndex, view.atMs) || releases) this.#schedule(0);
    // In ECMP mode, a member decides from its own copy of the state which VIPs it holds, so the
    // leader has no assignment to revoke. If such a member stops applying the log, withholding its
    // grant is the only way to take the VIPs away.
    const isStuck = ledger.stability(id, view.atMs) === null && usesEcmp(view.state.spec);
    this.#notices.noteMember(id, isStuck || request.applied < revokedAt, view.atMs);
    if (isStuck) return;
    // Issue no grant while this leader has committed entries left to apply (rule G3). One of them
    // may revoke a VIP. The member may already have reported that revocation as applied, and then
    // have restarted with an older state. With a grant, it would hold the VIP again just as the
    // leader, trusting the report, gives the VIP to another member.
    if (this.#deps.node.hasAppliedCommitted()) ledger.issue(id, request, revokedAt, view.atMs);
  }

  /** The grant to send to the member in the next heartbeat, if any. */
  latest(id: NodeId): Grant | undefined {
    return this.#current?.ledger.latest(id);
  }

  isStopping(id: NodeId): boolean {
    return this.#current?.ledger.isStopping(id, this.#deps.clock.now()) === true;
  }

  /** The notice to send to the member in the next heartbeat, if any; see notices.ts. */
  notice(id: NodeId): GrantNotice | undefined {
    const { clock, node } = this.#deps;
    const notice = this.#notices.noticeFor(id, () => node.view().state, clock.now());
    // A reelected leader sends heartbeats before its new ledger exists. Until then, `#notices` is
    // still that of the earlier term, and must not be sent.
    return notice && node.view().term === this.#current?.term ? notice : undefined;
  }

  /**
   * Schedules a placement if anything has changed that could move a VIP. This runs for every
   * heartbeat, so its cost must not depend on the number of VIPs.
   */
  check(view: ClusterView): void {
    if (view.leader !== null && view.leader !== view.selfId) this.#formerLeader = view.leader;
    const ledger = this.#ledger(view);
    if (ledger === null) return;
    this.#awaitConnections(ledger, view);
    this.#hasMany = (view.state.services?.allocations.size ?? 0) > MANY_SERVICE_VIPS;
    const isCurrent =
      !this.#rebalance.isDue(view.atMs) &&
      !this.#unattended.isDue(view.atMs) &&
      !this.#standIns.isDue(view.atMs) &&
      this.#placed?.state === view.state &&
      this.#placed.fingerprint === ledger.fingerprint(view.atMs);
    const lapseInMs = ledger.nextLapse(view.atMs) - view.atMs;
    if (this.#nextGrantMs(ledger, view) !== null || !isCurrent) this.#schedule(0);
    else if (lapseInMs < LAPSE_SOON_MS) this.#schedule(Math.ceil(lapseInMs) + 1);
  }

  /**
   * What the leader knows about each live member; null unless this member leads and has its lease.
   */
  hosts(view: ClusterView): ReadonlyMap<NodeId, Host> | null {
    const ledger = this.#ledger(view);
    if (ledger === null) return null;
    const hosts = new Map<NodeId, Host>();
    const { state, atMs } = view;
    const { paths } = state;
    const { notReadyIds = [], forwarding } = state.services ?? noServices;
    this.#maintenance.follow(state, view.appliedIndex);
    // Not every replacement for kube-proxy has a health endpoint. So a silent endpoint is a fault
    // only if the endpoint has answered on some member of this cluster.
    const expectsProxy =
      hasSeenProxy(state) || ledger.anyProxyIs(['starting', 'ready', 'failing'], atMs);
    for (const { id, joinsAs, draining, isDrainForced } of state.members) {
      const proxy = ledger.proxy(id);
      const isNodeReady = state.kubernetes === undefined || !notReadyIds.includes(id);
      // Until the member has reported to this leader, use what an earlier leader recorded in the
      // log.
      const { fault = null, unserved = [] } =
        ledger.stability(id, atMs) === 'unconfirmed'
          ? (forwarding?.impaired.find((it) => it.id === id) ?? {})
          : { fault: faultOf(proxy?.health, expectsProxy, isNodeReady), unserved: proxy?.unserved };
      ledger.noteFault(id, fault, atMs);
      const stability = ledger.stability(id, atMs);
      if (stability === null || joinsAs === 'witness') continue;
      const routeRanks = new Map(ledger.poolRanks(id).map((rank) => [rank.subject, rank]));
      hosts.set(id, {
        stability,
        refuses: new Set(ledger.refuses(id)),
        isDrained: draining,
        isDrainForced,
        fault,
        unserved: new Set(unserved),
        routeRanks,
        ...(paths && { forwardsTo: (to, vip) => pathBetween(paths, vip, id, to).carriesNew }),
        ...ledger.details(id),
        ...this.#maintenance.of(id),
      });
    }
    return hosts;
  }

  /**
   * Whether a placement is under way, or a member has yet to learn of a VIP that it got or lost.
   */
  isMoving(view: ClusterView): boolean {
    const ledger = this.#ledger(view);
    if (ledger === null) return false;
    if (this.#isProposing || this.#timer !== null) return true;
    // `isReleased` is named for revocations, but also tells whether an assignment is still on its
    // way: it is true once the VIP's owner has applied the log entry, or has no grant left.
    return [...(view.state.services ?? noServices).assignments.values()].some(
      (assignment) => !ledger.isReleased(assignment, view.atMs),
    );
  }

  /**
   * The part of a log entry that records the owners of the revoked VIPs as *former owners*. A VIP's
   * next holder forwards the packets of older connections to them. An owner that has fallen silent
   * is recorded too, because it may only be pausing.
   */
  planned(
    state: ClusterState,
    revoke: readonly string[],
    hosts: ReadonlyMap<NodeId, Host>,
  ): Pick<PlaceVips, 'planned'> {
    const { assignments } = state.services ?? noServices;
    const ownerOf = (address: string): NodeId => assignments.get(address)?.owner ?? '';
    const addresses = revoke.filter((address) => memberById(state, ownerOf(address)) !== undefined);
    if (addresses.length === 0) return {};
    const haveFailed = addresses.map((address) => !hosts.has(ownerOf(address)));
    return { planned: { addresses, ...revocationStamp(this.#deps.clock.wallNow(), haveFailed) } };
  }

  /**
   * Lets a cluster's only voter, just after its start, wait longer for the reports of members that
   * are still connecting. A member counts as connecting if it has accepted the connection but has
   * sent no message yet. With several voters, that test would mislead: the member may have sent
   * nothing simply because this voter has never been its leader.
   */
  #awaitConnections(ledger: GrantLedger, { state, atMs }: ClusterView): void {
    if (atMs >= ledger.createdAt + CONNECTING_MS || state.members.filter(votes).length > 1) return;
    for (const id of this.#deps.connectingIds?.() ?? []) ledger.awaitReport(id, atMs);
  }

  /**
   * The ledger of the current term, which is created on first use. Null unless this member is
   * certain to be the only leader at the instant of the view (rule G3).
   */
  #ledger({ lease, ownTermApplied, term, state, atMs }: ClusterView): GrantLedger | null {
    if (!ownTermApplied || lease.released || lease.wantsRelease) return null;
    if (atMs >= lease.deadline || atMs < lease.claimNotBefore) return null;
    if (this.#current?.term !== term) {
      this.#current = { term, ledger: this.#inherit(state, atMs, lease.leaderlessSince) };
      this.#placed = null;
      this.#notices = new Notices();
      this.#rebalance = new AutoRebalance();
      this.#maintenance = new Maintenance();
      this.#unattended = new Unattended();
      this.#standIns = new StandIns();
    }
    this.#current.ledger.provenAt = lease.provenAt;
    return this.#current.ledger;
  }

  /**
   * Creates the ledger of a new term, which waits out the previous leader's grants (rules G6, G7).
   */
  #inherit(state: ClusterState, now: Millis, leaderlessSince: Millis): GrantLedger {
    const { grantMs } = state.services ?? noServices;
    const ledger = new GrantLedger(now, grantMs, hasShortGrants(state) ? leaderlessSince : now);
    const { promiseMs } = this.#deps.node.timing().timing;
    if (this.#formerLeader !== null) ledger.suspect(this.#formerLeader, now + promiseMs);
    this.#formerLeader = null;
    return ledger;
  }

  /**
   * The new grant length to record in the log now, or null.
   *
   * A next leader waits for the recorded length, so no running grant may be longer than that (rule
   * G6). The leader therefore issues shorter grants at once, but records the shorter length only
   * when the longer grants have run out. It records a longer length first, and uses it afterward.
   */
  #nextGrantMs(ledger: GrantLedger, { state, atMs }: ClusterView): Millis | null {
    const wanted = grantLengthMs(this.#deps.node.timing().timing, mayShortenGrants(state));
    if (wanted < ledger.grantMs) ledger.grantMs = wanted;
    if (wanted === ledger.grantMs && wanted === (state.services ?? noServices).grantMs) return null;
    return ledger.lastExpiry() <= atMs + wanted ? wanted : null;
  }

  /**
   * Runs a placement from a timer. Placing thousands of VIPs takes a while, and the caller may be
   * in the middle of renewing the lease.
   */
  #schedule(delayMs: Millis): void {
    this.#placed = null;
    if (this.#isProposing || this.#timer !== null) return;
    const { clock, node } = this.#deps;
    const step = (): void => {
      this.#timer = null;
      if (node.isRunning()) this.#place();
    };
    this.#timer = this.#hasMany ? queueLater(clock, delayMs, step) : clock.after(delayMs, step);
  }

  #place(): void {
    const view = this.#deps.node.view();
    const [ledger, hosts] = [this.#ledger(view), this.hosts(view)];
    if (ledger === null || hosts === null) return;
    if (this.#deps.isWithdrawing?.() === true) {
      this.#schedule(BATCH_PAUSE_MS);
      return;
    }
    const { state, atMs } = view;
    const nowWallMs = this.#deps.clock.wallNow();
    const services = state.services ?? noServices;
    const { targets } = this.#rebalance;
    const open = this.#standIns.restrict(state, hosts, atMs, this.#deps.refusingIds?.() ?? []);
    const needed = place(services, open, (it) => ledger.isReleased(it, atMs), nowWallMs, targets);
    const isQuiet = needed.revoke.length + needed.assign.length === 0;
    const optional = this.#rebalance.round(services, isQuiet ? open : null, atMs, nowWallMs);
    this.reasons.noteNeeded(state, needed.revoke, hosts);
    this.reasons.noteOptional(state, optional, this.#rebalance.targets);
    const steps = {
      ...needed,
      revoke: [...needed.revoke, ...optional],
      ...handoverTimes(state, hosts, (id) => ledger.hasFailed(id, atMs), nowWallMs),
    };
    const planned = this.planned(state, steps.revoke, hosts);
    const grantMs = this.#nextGrantMs(ledger, view);
    this.#placed = { state, fingerprint: ledger.fingerprint(atMs) };
    const seesProxy = ledger.anyProxyIs(['starting', 'ready'], atMs);
    const soleIds = this.#unattended.ids(state, hosts, atMs);
    const unattended = [...new Set([...soleIds, ...this.#standIns.restartingIds()])];
    const forwarding = nextForwarding(state, hosts, seesProxy, unattended);
    if (
      steps.revoke.length + steps.assign.length === 0 &&
      !steps.renewed &&
      (grantMs ?? forwarding) === null
    ) {
      this.#notices.notePlacement(false, atMs);
      return;
    }
    void this.#propose(
      { type: 'place-vips', ...steps, grantMs, ...(forwarding && { forwarding }), ...planned },
      ledger,
    );
  }

  async #propose(command: PlaceVips, ledger: GrantLedger): Promise<void> {
    const { node, log } = this.#deps;
    let delayMs = command.assign.length >= MAX_PLANNED_MOVES ? BATCH_PAUSE_MS : 0;
    this.#isProposing = true;
    this.#notices.notePlacement(true, this.#deps.clock.now());
    try {
      await node.propose(command);
      this.#notices.notePlacement(false, this.#deps.clock.now());
      ledger.grantMs = command.grantMs ?? ledger.grantMs;
    } catch (error) {
      log.debug('services.placement-failed', { why: describeError(error) });
      delayMs = RETRY_MS;
    }
    this.#isProposing = false;
    if (node.isRunning()) this.#schedule(delayMs);
  }
}
