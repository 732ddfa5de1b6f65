/**
 * The grants that one leader has issued in its term, and what each member last reported. Pure:
 * times are arguments, on the leader's clock.
 */
import { AGENT_ABSENCE_MS, SILENCE_GRACE_MS } from '../../base/silence.ts';
import type { Grant, GrantRequest, PoolRank, ProxyReport, VipReport } from '../../raft/message.ts';
import type { Index, Millis, NodeId } from '../../raft/types.ts';
import type { Assignment, ForwardingFault } from '../state/services.ts';
import { CLOCK_DRIFT } from '../timing/timing.ts';
import type { ProxyHealth } from './forwarding.ts';
import { allVips, type Host } from './host.ts';
import { isShortGrant } from './length.ts';

/** Outlasts a restart of kube-proxy, and the skew between nodes that fail or recover together. */
export const STEADY_AFTER_MS: Millis = 30_000;
/** A member that refuses all VIPs for longer has another reason than a stop. */
const STOPPING_MS: Millis = 10_000;

interface Account {
  grant: Grant | undefined;
  issuedAt: Millis;
  expiresAt: Millis;
  applied: Index;
  refuses: readonly string[];
  /** When it last reported that it would hold VIPs. */
  acceptedAt?: Millis;
  proxy: ProxyReport | undefined;
  poolRanks: readonly PoolRank[] | undefined;
  vips: VipReport | undefined;
  usesConntrack?: boolean | undefined;
  fault: ForwardingFault | null;
  faultChangedAt: Millis;
  /** A member is live while it keeps up with the log; heartbeats go on when its disk hangs. */
  mustReach: Index;
  liveUntil: Millis;
  liveSince: Millis | null;
  /** It led the previous term. */
  isSuspect?: true;
}

export class GrantLedger {
  /** The length of new grants. */
  grantMs: Millis;
  /** When this leader sent the newest round that a quorum has acknowledged. */
  provenAt: Millis;
  readonly createdAt: Millis;
  readonly #inheritedUntil: Millis;
  readonly #reportBy: Millis;
  readonly #accounts = new Map<NodeId, Account>();

  /** Rule G6: a former leader may have given every member a grant that counts from `grantedAt`. */
  constructor(now: Millis, grantMs: Millis, grantedAt: Millis = now) {
    this.grantMs = grantMs;
    this.provenAt = now;
    this.createdAt = now;
    this.#inheritedUntil = grantedAt + grantMs;
    this.#reportBy = now + grantMs;
  }

  /** A member that has been silent since before the election gets less time than the others. */
  suspect(id: NodeId, reportBy: Millis): void {
    this.#account(id).liveUntil = Math.max(this.#inheritedUntil, reportBy);
    this.#account(id).isSuspect = true;
  }

  /** The member's agent runs, but has yet to connect, so its first report may take longer. */
  awaitReport(id: NodeId, now: Millis): void {
    const account = this.#account(id);
    if (account.liveSince === null)
      account.liveUntil = Math.max(account.liveUntil, now + SILENCE_GRACE_MS);
  }

  /** Records a report; returns whether placement may have something new to do. */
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

  /** A change makes the member `recent` again. */
  noteFault(id: NodeId, fault: ForwardingFault | null, now: Millis): void {
    const account = this.#account(id);
    if (account.fault !== fault) account.faultChangedAt = now;
    account.fault = fault;
  }

  /** Rules G3 and G4. The caller has checked its lease at `now`. */
  issue(id: NodeId, request: GrantRequest, revokedAt: Index, now: Millis): void {
    if (request.applied < revokedAt) return;
    const account = this.#account(id);
    const { incarnation, askedAt } = request;
    account.grant = { incarnation, askedAt, lengthMs: this.grantMs };
    account.issuedAt = now;
    account.expiresAt = Math.max(account.expiresAt, now + this.grantMs);
  }

  /** Rule G7: a short grant counts from the last acknowledged round, if that came before it. */
  latest(id: NodeId): Grant | undefined {
    const { grant, issuedAt = 0 } = this.#accounts.get(id) ?? {};
    if (grant === undefined || !isShortGrant(grant.lengthMs)) return grant;
    const ageMs = Math.max(0, issuedAt - this.provenAt);
    const lengthMs = Math.floor(grant.lengthMs - (ageMs * (1 + CLOCK_DRIFT)) / (1 - CLOCK_DRIFT));
    return lengthMs > 0 ? { ...grant, lengthMs } : undefined;
  }

  /** The highest index that the member has reported as in effect in its kernel. */
  applied(id: NodeId): Index {
    return this.#account(id).applied;
  }

  hasExpired(id: NodeId, now: Millis): boolean {
    return now >= this.#account(id).expiresAt;
  }

  /** Rule G5. */
  isReleased({ owner, index }: Assignment, now: Millis): boolean {
    return this.applied(owner) >= index || this.hasExpired(owner, now);
  }

  /** When the last outstanding grant ends. */
  lastExpiry(): Millis {
    const issued = [...this.#accounts.values()].map(({ expiresAt }) => expiresAt);
    return Math.max(this.#inheritedUntil, ...issued);
  }

  /** When the next member counts as silent, unless it reports first; Infinity if all do. */
  nextLapse(now: Millis): Millis {
    let next = Number.POSITIVE_INFINITY;
    for (const { liveUntil } of this.#accounts.values()) {
      if (liveUntil > now) next = Math.min(next, liveUntil);
    }
    return next;
  }

  /** Null for a member that is silent or stuck. */
  stability(id: NodeId, now: Millis): Host['stability'] | null {
    const { liveUntil, liveSince, proxy, faultChangedAt } = this.#account(id);
    if (now >= liveUntil) return null;
    if (liveSince === null || proxy?.health === 'pending') return 'unconfirmed';
    return now - Math.max(liveSince, faultChangedAt) >= STEADY_AFTER_MS ? 'steady' : 'recent';
  }

  /** A stopping agent begins to refuse all VIPs, some time before it falls silent. */
  isStopping(id: NodeId, now: Millis): boolean {
    const { refuses = [], acceptedAt = Number.NEGATIVE_INFINITY } = this.#accounts.get(id) ?? {};
    return refuses.includes(allVips) && now - acceptedAt < STOPPING_MS;
  }

  /** Whether it has been silent for longer than a restart takes, and had not begun to stop. */
  hasFailed(id: NodeId, now: Millis): boolean {
    const { liveUntil, liveSince, refuses, isSuspect } = this.#account(id);
    // It may have stopped in an earlier term.
    if (liveSince === null && !isSuspect) return false;
    return now >= liveUntil + AGENT_ABSENCE_MS && !refuses.includes(allVips);
  }

  proxy(id: NodeId): ProxyReport | undefined {
    return this.#account(id).proxy;
  }

  /** Whether a live member reports one of these states. */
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

  /** Changes whenever the passing of time changes a standing or ends a grant. */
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
