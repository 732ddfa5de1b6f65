/**
 * The grants that one leader has issued in its term, and what each member has last reported. Pure:
 * times are arguments, on the leader's clock. The rules G1 to G7 are in docs/design/grants.md.
 *
 * The ledger is what keeps a Service VIP from having two holders. Suppose that the leader *revokes*
 * a VIP from n1, in the log entry 40. n1 gets no further grant until it reports that it has applied
 * entry 40. The VIP is *released*, and may go to n2, once n1 has reported that, or once n1's last
 * grant has expired.
 *
 * A member reports with each request for a grant. It is *live* while its reports arrive and show
 * that it keeps up with the log. Only live members are given VIPs.
 *
 * The *grantor* (grantor.ts) owns the ledger, and runs a *placement*, which decides on moves of
 * VIPs, whenever the ledger shows a change.
 */
import { AGENT_ABSENCE_MS } from '../../base/silence.ts';
import type { Grant, GrantRequest, PoolRank, ProxyReport, VipReport } from '../../raft/message.ts';
import type { Index, Millis, NodeId } from '../../raft/types.ts';
import type { Assignment, ForwardingFault } from '../state/services.ts';
import { CLOCK_DRIFT } from '../timing/timing.ts';
import type { ProxyHealth } from './forwarding.ts';
import { allVips, type Host } from './host.ts';
import { isShortGrant } from './length.ts';

/**
 * A member counts as *steady* once it has been live for this long, and its ability to forward
 * Service traffic (its `fault`) has not changed meanwhile. The time is longer than a restart of
 * kube-proxy takes. It also covers a common cause that makes all nodes fail or recover one after
 * the other: the last node follows the first within this time.
 */
export const STEADY_AFTER_MS: Millis = 30_000;
/**
 * A stopping agent refuses all VIPs, and exits within this time. A member that goes on refusing all
 * VIPs for longer is not stopping, but has some other problem.
 */
const STOPPING_MS: Millis = 10_000;
/** How long a member that is still connecting to the leader has for its first report. */
const CONNECTING_MS: Millis = 2_500;

/** What the ledger knows about one member. Fields without a comment copy its last report. */
interface Account {
  /** The last grant that the member was issued in this term. */
  grant: Grant | undefined;
  /** When that grant was issued. */
  issuedAt: Millis;
  /** When all of the member's grants have ended, including any from earlier leaders. Only grows. */
  expiresAt: Millis;
  /** The highest log index that the member has reported as applied. Only grows. */
  applied: Index;
  refuses: readonly string[];
  /** The time of the member's last report that did not refuse all VIPs. */
  acceptedAt?: Millis;
  proxy: ProxyReport | undefined;
  poolRanks: readonly PoolRank[] | undefined;
  vips: VipReport | undefined;
  usesConntrack?: boolean | undefined;
  /**
   * What keeps the member from forwarding Service traffic reliably, such as a failing kube-proxy;
   * null if nothing does. `noteFault` sets this field and `faultChangedAt`.
   */
  fault: ForwardingFault | null;
  faultChangedAt: Millis;
  /**
   * The log index that the member must report next in order to stay live. This is the leader's own
   * applied index at the time when the member last caught up. Reports alone would not prove enough:
   * a member whose disk hangs still answers heartbeats, but never learns of a new VIP.
   */
  mustReach: Index;
  /**
   * The member is live until then: one grant length after its last report that reached `mustReach`.
   */
  liveUntil: Millis;
  /**
   * When the member last became live by a report; null until its first such report in this term.
   */
  liveSince: Millis | null;
  /** Set if the member was the previous leader, whose failure has probably caused the election. */
  isSuspect?: true;
}

/**
 * Invariants:
 *
 * - A member gets no grant while it reports a log index before its latest revocation.
 * - No grant outlasts its member's `expiresAt`, so {@link hasExpired} is never true too early.
 * - No member's grant counts as expired until the grants of earlier leaders must have ended.
 */
export class GrantLedger {
  /** The length of new grants. The grantor changes it when the cluster's timing or size changes. */
  grantMs: Millis;
  /**
   * When this leader sent the latest heartbeat that a quorum has acknowledged. The grantor copies
   * it from the lease before each use of the ledger.
   */
  provenAt: Millis;
  readonly createdAt: Millis;
  /** When the last grant of any earlier leader has ended. */
  readonly #inheritedUntil: Millis;
  /** A member that has not reported to this leader by then is not live. */
  readonly #reportBy: Millis;
  readonly #accounts = new Map<NodeId, Account>();

  /**
   * A new leader does not know which grants the previous leader has issued. So it assumes that
   * every member got one (rule G6).
   *
   * @param grantedAt the latest time from which such a grant can count
   */
  constructor(now: Millis, grantMs: Millis, grantedAt: Millis = now) {
    this.grantMs = grantMs;
    this.provenAt = now;
    this.createdAt = now;
    this.#inheritedUntil = grantedAt + grantMs;
    this.#reportBy = now + grantMs;
  }

  /**
   * Shortens the wait for the first report of the previous leader. That member has probably been
   * silent since before the election, so its VIPs should move as soon as its grant has expired. It
   * gets until `reportBy` in any case.
   */
  suspect(id: NodeId, reportBy: Millis): void {
    this.#account(id).liveUntil = Math.max(this.#inheritedUntil, reportBy);
    this.#account(id).isSuspect = true;
  }

  /**
   * Extends the wait for a member's first report. Call while the member's agent is known to run,
   * but has not finished connecting to the leader.
   */
  awaitReport(id: NodeId, now: Millis): void {
    const account = this.#account(id);
    if (account.liveSince === null)
      account.liveUntil = Math.max(account.liveUntil, now + CONNECTING_MS);
  }

  /** Records a member's report. Returns whether anything has changed that could move a VIP. */
  note(id: NodeId, request: GrantRequest, leaderApplied: Index, now: Millis): boolean {
    const account = this.#account(id);
    const before = { ...account };
    if (account.mustReach === 0 || now >= account.liveUntil) account.mustReach = leaderApplied;
    account.applied = Math.max(account.applied, request.applied);
    account.refuses = request.refuses;
    if (!request.refuses.includes(allVips)) account.acceptedAt = now;
    account.proxy = request.proxy;
    account.vips = request.vips;
    account.usesConntrack = request.usesConntrack;
    account.poolRanks = request.poolRanks;
    if (request.applied >= account.mustReach) {
      if (account.liveSince === null || now >= account.liveUntil) account.liveSince = now;
      account.liveUntil = now + this.grantMs;
      account.mustReach = leaderApplied;
    }
    return (
      account.liveSince !== before.liveSince ||
      account.refuses.join() !== before.refuses.join() ||
      JSON.stringify(account.poolRanks) !== JSON.stringify(before.poolRanks) ||
      JSON.stringify(account.vips) !== JSON.stringify(before.vips) ||
      account.usesConntrack !== before.usesConntrack ||
      account.proxy?.health !== before.proxy?.health ||
      account.proxy?.unserved.join() !== before.proxy?.unserved.join()
    );
  }

  /**
   * Records what keeps the member from forwarding Service traffic, or null for nothing. If that has
   * changed, the member does not count as steady for the next 30 s ({@link STEADY_AFTER_MS}).
   */
  noteFault(id: NodeId, fault: ForwardingFault | null, now: Millis): void {
    const account = this.#account(id);
    if (account.fault !== fault) account.faultChangedAt = now;
    account.fault = fault;
  }

  /**
   * Issues a grant, unless the member has yet to apply its latest revocation, at the log index
   * `revokedAt` (rule G4). The caller must have checked that it has the leader's lease at `now`
   * (rule G3).
   */
  issue(id: NodeId, request: GrantRequest, revokedAt: Index, now: Millis): void {
    if (request.applied < revokedAt) return;
    const account = this.#account(id);
    const { incarnation, askedAt } = request;
    account.grant = { incarnation, askedAt, lengthMs: this.grantMs };
    account.issuedAt = now;
    account.expiresAt = Math.max(account.expiresAt, now + this.grantMs);
  }

  /**
   * The grant to send in the member's next heartbeat, if any.
   *
   * Where grants are shorter than 1 s, the next leader assumes that all of them have ended one
   * grant length after `provenAt`, this leader's last contact with a quorum (rule G7). To make that
   * true, this shortens a grant that was issued after that contact. A grant that was issued 50 ms
   * after it loses 50 ms, and a little more for clock drift.
   */
  latest(id: NodeId): Grant | undefined {
    const { grant, issuedAt = 0 } = this.#accounts.get(id) ?? {};
    if (grant === undefined || !isShortGrant(grant.lengthMs)) return grant;
    const ageMs = Math.max(0, issuedAt - this.provenAt);
    const lengthMs = Math.floor(grant.lengthMs - (ageMs * (1 + CLOCK_DRIFT)) / (1 - CLOCK_DRIFT));
    return lengthMs > 0 ? { ...grant, lengthMs } : undefined;
  }

  /** The log index up to which the member has confirmed that it has given up its revoked VIPs. */
  applied(id: NodeId): Index {
    return this.#account(id).applied;
  }

  hasExpired(id: NodeId, now: Millis): boolean {
    return now >= this.#account(id).expiresAt;
  }

  /**
   * Whether a revoked VIP may go to another member (rule G5). That is so once its owner has applied
   * the revocation, or has no grant left.
   */
  isReleased({ owner, index }: Assignment, now: Millis): boolean {
    return this.applied(owner) >= index || this.hasExpired(owner, now);
  }

  /** When the last outstanding grant ends. */
  lastExpiry(): Millis {
    const issued = [...this.#accounts.values()].map(({ expiresAt }) => expiresAt);
    return Math.max(this.#inheritedUntil, ...issued);
  }

  /**
   * The next time at which a member stops being live unless it reports; Infinity if none is live.
   */
  nextLapse(now: Millis): Millis {
    let next = Number.POSITIVE_INFINITY;
    for (const { liveUntil } of this.#accounts.values()) {
      if (liveUntil > now) next = Math.min(next, liveUntil);
    }
    return next;
  }

  /** How far the leader can rely on the member (see host.ts); null if the member is not live. */
  stability(id: NodeId, now: Millis): Host['stability'] | null {
    const { liveUntil, liveSince, proxy, faultChangedAt } = this.#account(id);
    if (now >= liveUntil) return null;
    if (liveSince === null || proxy?.health === 'pending') return 'unconfirmed';
    return now - Math.max(liveSince, faultChangedAt) >= STEADY_AFTER_MS ? 'steady' : 'recent';
  }

  /**
   * Whether the member's agent is shutting down, or has just done so. An agent announces its stop
   * by refusing all VIPs.
   */
  isStopping(id: NodeId, now: Millis): boolean {
    const { refuses = [], acceptedAt = Number.NEGATIVE_INFINITY } = this.#accounts.get(id) ?? {};
    return refuses.includes(allVips) && now - acceptedAt < STOPPING_MS;
  }

  /**
   * Whether the member has not been live for longer than a restart of its agent takes, and had not
   * announced a stop. Its host has then probably crashed or hung.
   */
  hasFailed(id: NodeId, now: Millis): boolean {
    const { liveUntil, liveSince, refuses, isSuspect } = this.#account(id);
    // A member that has never reported to this leader may have announced its stop to an earlier
    // leader, so its silence does not show a failure. The exception is the previous leader
    // (`isSuspect`), whose failure has probably caused the election.
    if (liveSince === null && !isSuspect) return false;
    return now >= liveUntil + AGENT_ABSENCE_MS && !refuses.includes(allVips);
  }

  proxy(id: NodeId): ProxyReport | undefined {
    return this.#account(id).proxy;
  }

  /**
   * Whether any live member reports one of these states for its service proxy, such as kube-proxy.
   */
  anyProxyIs(healths: readonly ProxyHealth[], now: Millis): boolean {
    return [...this.#accounts.values()].some(
      ({ liveUntil, proxy }) => now < liveUntil && healths.some((it) => it === proxy?.health),
    );
  }

  poolRanks(id: NodeId): readonly PoolRank[] {
    return this.#account(id).poolRanks ?? [];
  }

  details(id: NodeId): Pick<Host, 'vips' | 'usesConntrack'> {
    const { vips, usesConntrack } = this.#account(id);
    return { vips, usesConntrack };
  }

  refuses(id: NodeId): readonly string[] {
    return this.#account(id).refuses;
  }

  /**
   * Summarizes the verdicts that can change with time alone, such as a grant that expires. The
   * grantor compares two fingerprints to see whether placement must run again.
   */
  fingerprint(now: Millis): string {
    const ids = [...this.#accounts.keys()];
    return ids
      .map(
        (id) => `${this.stability(id, now)} ${this.hasExpired(id, now)} ${this.hasFailed(id, now)}`,
      )
      .join();
  }

  #account(id: NodeId): Account {
    const account = this.#accounts.get(id) ?? {
      grant: undefined,
      issuedAt: 0,
      expiresAt: this.#inheritedUntil,
      applied: 0,
      refuses: [],
      proxy: undefined,
      poolRanks: undefined,
      vips: undefined,
      fault: null,
      faultChangedAt: Number.NEGATIVE_INFINITY,
      mustReach: 0,
      liveUntil: this.#reportBy,
      liveSince: null,
    };
    this.#accounts.set(id, account);
    return account;
  }
}
