/** The leader's side of grants: issues them, and proposes the moves that placement asks for. */

import type { Clock, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { queueLater } from '../../base/slices.ts';
import { MANY_SERVICE_VIPS } from '../../base/thresholds.ts';
import type { Grant, GrantNotice, GrantRequest } from '../../raft/message.ts';
import type { Millis, NodeId, Term } from '../../raft/types.ts';
import type { ClusterNode } from '../node/node.ts';
import { usesEcmp } from '../spec/routing.ts';
import { revocationTime } from '../state/former-owners.ts';
import { pathBetween } from '../state/link-test.ts';
import { votes } from '../state/roles.ts';
import { noServices, type PlaceVips } from '../state/services.ts';
import { type ClusterState, clusterSupports, memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';
import { AutoRebalance } from './auto-rebalance.ts';
import { faultOf, hasSeenProxy, nextForwarding } from './forwarding.ts';
import { handoverTimes } from './handover-times.ts';
import { allVips, type Host } from './host.ts';
import { GrantLedger } from './ledger.ts';
import { grantLengthMs, hasShortGrants, mayShortenGrants } from './length.ts';
import { Maintenance } from './maintenance.ts';
import { MoveReasons } from './move-reasons.ts';
import { Notices } from './notices.ts';
import { MAX_PLANNED_MOVES, place } from './placement.ts';
import { StandIns } from './stand-ins.ts';
import { Unattended } from './unattended.ts';

const RETRY_MS: Millis = 250;
/** A heartbeat interval of `lan`: the next check would notice the lapse late. */
const LAPSE_SOON_MS: Millis = 60;
/** Lets the new holders claim a full batch. Otherwise later batches queue up there while down. */
const BATCH_PAUSE_MS: Millis = 60;
/**
 * A sole voter leads as soon as it starts, while the members' handshakes still wait for its CPU.
 * With the grace, this stays below the time for which members keep adopted VIPs (rule K5).
 */
const CONNECTING_MS: Millis = 7_000;

export interface GrantorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: Pick<
    ClusterNode,
    'view' | 'propose' | 'timing' | 'hasAppliedCommitted' | 'isRunning'
  >;
  /** Whether this host still holds VIPs that have left the spec, and so may be in a pool now. */
  readonly isWithdrawing?: () => boolean;
  /** The members that accept this agent's connection, but have not sent it a message yet. */
  readonly connectingIds?: (() => readonly NodeId[]) | undefined;
}

export class Grantor {
  readonly reasons = new MoveReasons();
  readonly #deps: GrantorDeps;
  #current: { readonly term: Term; readonly ledger: GrantLedger } | null = null;
  /** The inputs of the last placement; null forces the next one. */
  #placed: { readonly state: ClusterState; readonly fingerprint: string } | null = null;
  /** The last other member that this one has followed. */
  #formerLeader: NodeId | null = null;
  #timer: Timer | null = null;
  #notices = new Notices();
  #rebalance = new AutoRebalance();
  #maintenance = new Maintenance();
  #unattended = new Unattended();
  #standIns = new StandIns();
  #isProposing = false;
  #hasMany = false;

  constructor(deps: GrantorDeps) {
    this.#deps = deps;
  }

  /** Handles a member's request; {@link latest} has the answer. */
  request(id: NodeId, request: GrantRequest): void {
    const view = this.#deps.node.view();
    const ledger = this.#ledger(view);
    if (ledger === null || memberById(view.state, id) === undefined) return;
    const revokedAt = view.state.services?.revokedAt.get(id) ?? 0;
    const releases = ledger.applied(id) < Math.min(revokedAt, request.applied);
    if (ledger.note(id, request, view.appliedIndex, view.atMs) || releases) this.#schedule(0);
    // No revocation would take ECMP VIPs from a member that has stopped applying the log.
    const isStuck = ledger.stability(id, view.atMs) === null && usesEcmp(view.state.spec);
    this.#notices.noteMember(id, isStuck || request.applied < revokedAt, view.atMs);
    if (isStuck) return;
    // A member may have applied a revocation before the leader, and lost it again in a restart.
    if (this.#deps.node.hasAppliedCommitted()) ledger.issue(id, request, revokedAt, view.atMs);
  }

  latest(id: NodeId): Grant | undefined {
    return this.#current?.ledger.latest(id);
  }

  isStopping(id: NodeId): boolean {
    return this.#current?.ledger.isStopping(id, this.#deps.clock.now()) === true;
  }

  notice(id: NodeId): GrantNotice | undefined {
    const { clock, node } = this.#deps;
    const notice = this.#notices.noticeFor(id, () => node.view().state, clock.now());
    // Heartbeats of a new term start before its ledger, which resets the notices.
    return notice && node.view().term === this.#current?.term ? notice : undefined;
  }

  /** Schedules a placement if its inputs have changed. Independent of the number of VIPs. */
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

  /** The members that are live; null unless this node is the leader and has its lease. */
  hosts(view: ClusterView): ReadonlyMap<NodeId, Host> | null {
    const ledger = this.#ledger(view);
    if (ledger === null) return null;
    const hosts = new Map<NodeId, Host>();
    const { state, atMs } = view;
    const { paths } = state;
    const { notReadyIds = [], forwarding } = state.services ?? noServices;
    this.#maintenance.follow(state, view.appliedIndex);
    // Some service proxies have no health endpoint, so silence is a fault only where one has.
    const expectsProxy =
      hasSeenProxy(state) || ledger.anyProxyIs(['starting', 'ready', 'failing'], atMs);
    for (const { id, joinsAs, draining } of state.members) {
      const proxy = ledger.proxy(id);
      const isNodeReady = state.kubernetes === undefined || !notReadyIds.includes(id);
      // Until a member has reported, what an earlier leader recorded stands.
      const { fault = null, unserved = [] } =
        ledger.stability(id, atMs) === 'unconfirmed'
          ? (forwarding?.impaired.find((it) => it.id === id) ?? {})
          : { fault: faultOf(proxy?.health, expectsProxy, isNodeReady), unserved: proxy?.unserved };
      ledger.noteFault(id, fault, atMs);
      const stability = ledger.stability(id, atMs);
      if (stability === null || joinsAs === 'witness') continue;
      const refuses = new Set(draining ? [allVips] : ledger.refuses(id));
      const routeRanks = new Map(ledger.poolRanks(id).map((rank) => [rank.subject, rank]));
      hosts.set(id, {
        stability,
        refuses,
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

  /** Whether a placement is under way, or has yet to take effect on a member. */
  isMoving(view: ClusterView): boolean {
    const ledger = this.#ledger(view);
    if (ledger === null) return false;
    if (this.#isProposing || this.#timer !== null) return true;
    // For an assignment as for a revocation: its owner has applied it, or has no grant left.
    return [...(view.state.services ?? noServices).assignments.values()].some(
      (assignment) => !ledger.isReleased(assignment, view.atMs),
    );
  }

  /** The part of a command that records the former owners. A silent one may yet return. */
  planned(
    state: ClusterState,
    revoke: readonly string[],
    hosts: ReadonlyMap<NodeId, Host>,
  ): Pick<PlaceVips, 'planned'> {
    const { assignments } = state.services ?? noServices;
    const ownerOf = (address: string): NodeId => assignments.get(address)?.owner ?? '';
    const addresses = revoke.filter((address) => memberById(state, ownerOf(address)) !== undefined);
    if (addresses.length === 0 || !clusterSupports(state, 'planned-moves')) return {};
    const haveFailed = addresses.map((address) => !hosts.has(ownerOf(address)));
    const nowWallMs = revocationTime(this.#deps.clock.wallNow(), haveFailed);
    return { planned: { addresses, nowWallMs } };
  }

  /** With several voters, a silent member may just never have had this one as its leader. */
  #awaitConnections(ledger: GrantLedger, { state, atMs }: ClusterView): void {
    if (atMs >= ledger.createdAt + CONNECTING_MS || state.members.filter(votes).length > 1) return;
    for (const id of this.#deps.connectingIds?.() ?? []) ledger.awaitReport(id, atMs);
  }

  /** Rule G3: null unless this node alone may act as leader at the instant of `view`. */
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

  /** Rules G6 and G7. */
  #inherit(state: ClusterState, now: Millis, leaderlessSince: Millis): GrantLedger {
    const { grantMs } = state.services ?? noServices;
    const ledger = new GrantLedger(now, grantMs, hasShortGrants(state) ? leaderlessSince : now);
    const { promiseMs } = this.#deps.node.timing().timing;
    if (this.#formerLeader !== null) ledger.suspect(this.#formerLeader, now + promiseMs);
    this.#formerLeader = null;
    return ledger;
  }

  /**
   * The grant length to propose, if any (rule G6). Shorter grants start at once and are recorded
   * when the longer ones have passed; longer grants start only after they are recorded.
   */
  #nextGrantMs(ledger: GrantLedger, { state, atMs }: ClusterView): Millis | null {
    const wanted = grantLengthMs(this.#deps.node.timing().timing, mayShortenGrants(state));
    if (wanted < ledger.grantMs) ledger.grantMs = wanted;
    if (wanted === ledger.grantMs && wanted === (state.services ?? noServices).grantMs) return null;
    return ledger.lastExpiry() <= atMs + wanted ? wanted : null;
  }

  /** Placement runs in a turn of its own, never inside a lease renewal. */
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
    const open = this.#standIns.restrict(state, hosts, atMs);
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
    const forwarding = !clusterSupports(state, 'forwarding-faults')
      ? null
      : nextForwarding(state, hosts, seesProxy, unattended);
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
