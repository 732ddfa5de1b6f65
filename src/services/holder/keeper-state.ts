/**
 * Whether this host has a grant, as a state machine. Pure. keeper.ts feeds it events and acts on
 * the result. The rules K1 to K8 are in docs/design/without-quorum.md.
 *
 * A grant lets a host hold its Service VIPs until a deadline, and the leader normally extends that
 * deadline with every heartbeat. Suppose that n1 gets a grant of 1 s at the time 0, and that the
 * quorum is then lost:
 *
 * - Until 0.6 s, n1 is `granted`.
 * - From 0.6 s, n1 is `overdue`. Its agent now extends the kernel's deadline by itself for the VIPs
 *   of `keep` pools, so that those VIPs have no gap when the grant ends.
 * - From shortly before 1 s, n1 is `ungranted`. It also *adopts* VIPs: it takes over those of
 *   `keep` pools that no other host answers for.
 *
 * The next grant makes n1 `granted` again.
 */
import type { Millis } from '../../base/clock.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';

/** The next grant is overdue when this fraction of the current grant has passed. */
const OVERDUE_AFTER = 0.6;
/**
 * A starting agent waits this long for its first grant, before it assumes that there is no leader.
 */
const FIRST_GRANT_MS: Millis = 3_000;
/**
 * A leader that cannot commit log entries, as with a full disk, says so in every heartbeat. It
 * sends no message when it has recovered. So this host regards the leader as unable to commit for
 * this long after each such heartbeat.
 */
const NOTICE_MS: Millis = 1_000;
/**
 * When the leader is back, this host keeps the VIPs that it has adopted for this long, so that they
 * stay up until the leader has assigned them to a live member.
 */
const REASSIGN_WITHIN_MS: Millis = 10_000;

export interface KeeperState {
  readonly phase: 'starting' | 'granted' | 'overdue' | 'ungranted';
  /** The end of the latest grant; 0 before the first. */
  readonly grantDeadline: Millis;
  /** When the phase changes to `overdue`, unless another grant arrives first. */
  readonly overdueAt: Millis;
  /**
   * This host adopts no VIP for lack of a grant before this time. An agent that takes over VIPs
   * from the previous agent on its host is `ungranted` from its start, although a leader may well
   * exist. The delay gives that leader's first grant time to arrive.
   */
  readonly adoptFrom: Millis;
  /**
   * When this host last got a grant after having none, or last heard that the leader cannot commit.
   * `REASSIGN_WITHIN_MS` counts from then.
   */
  readonly regainedAt: Millis;
  /** Until this time, the leader is known to be unable to commit a move of a VIP (rule K6). */
  readonly stalledUntil: Millis;
  /**
   * A host that cannot apply the log, as with a full disk, does not learn that its VIPs have moved.
   * The leader then lists the VIPs that no other member has taken over, and the host withdraws the
   * routes of all its other VIPs (rule K7). This is that list. It is null until the leader sends
   * one, and again after the next grant.
   */
  readonly irreplaceable: ReadonlySet<string> | null;
}

export type KeeperEvent =
  /** The agent begins to wait for its first grant. */
  | { readonly kind: 'started' }
  /**
   * The previous agent has left VIPs in the kernel that no other member can hold. This agent takes
   * them over without waiting for a grant (rule K8).
   */
  | { readonly kind: 'inherited' }
  | { readonly kind: 'grant'; readonly deadline: Millis }
  /** Time has passed. Sent only if the cluster has a `keep` pool. */
  | { readonly kind: 'tick' }
  /** The leader says that it cannot commit a move of a VIP, as when the voters' disks are full. */
  | { readonly kind: 'stalled' }
  /** The leader says that this host lags behind the log, and may keep only these routed VIPs. */
  | { readonly kind: 'behind'; readonly keep: readonly string[] };

export const starting: KeeperState = {
  phase: 'starting',
  grantDeadline: 0,
  overdueAt: 0,
  adoptFrom: 0,
  regainedAt: 0,
  stalledUntil: 0,
  irreplaceable: null,
};

export function transition(state: KeeperState, event: KeeperEvent, now: Millis): KeeperState {
  const { phase } = state;
  switch (event.kind) {
    case 'started':
      return phase === 'starting' ? { ...state, overdueAt: now + FIRST_GRANT_MS } : state;
    case 'inherited':
      return { ...state, phase: 'ungranted', overdueAt: now, adoptFrom: now + FIRST_GRANT_MS };
    case 'grant': {
      const overdueAt = now + (event.deadline - now) * OVERDUE_AFTER;
      const next = { ...state, grantDeadline: event.deadline, overdueAt };
      if (phase !== 'ungranted') return { ...next, phase: 'granted' };
      // The grant was delayed for so long that it has already run out, so the host stays
      // `ungranted`.
      if (usableMs(next, now) <= 0) return next;
      return { ...next, phase: 'granted', regainedAt: now, irreplaceable: null };
    }
    case 'tick':
      if (phase === 'ungranted' || now < state.overdueAt) return state;
      return { ...state, phase: usableMs(state, now) > 0 ? 'overdue' : 'ungranted' };
    case 'stalled':
      return { ...state, stalledUntil: now + NOTICE_MS, regainedAt: now };
    case 'behind':
      return phase === 'ungranted' ? { ...state, irreplaceable: new Set(event.keep) } : state;
  }
}

/**
 * How much longer the agent may rely on the grant. The agent stops a little before the deadline at
 * which the kernel would fence the VIPs.
 */
export function usableMs({ grantDeadline }: KeeperState, now: Millis): Millis {
  return grantDeadline - AGENT_MARGIN_MS - now;
}

export function isLeaderStalled({ stalledUntil }: KeeperState, now: Millis): boolean {
  return now < stalledUntil;
}

/**
 * Whether this host should take over the VIPs of a dead holder by itself. That is so if the host
 * has no grant (rule K3), or if the leader cannot commit a move (rule K6).
 */
export function mayAdopt(state: KeeperState, now: Millis): boolean {
  return (state.phase === 'ungranted' && now >= state.adoptFrom) || isLeaderStalled(state, now);
}

/**
 * Whether this host must give up the VIPs that it has adopted, because the leader has been back for
 * long enough to assign them (rule K5).
 */
export function adoptionsHaveEnded({ phase, regainedAt }: KeeperState, now: Millis): boolean {
  return phase !== 'ungranted' && now - regainedAt > REASSIGN_WITHIN_MS;
}
