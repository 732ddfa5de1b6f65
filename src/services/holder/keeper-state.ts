/**
 * Where this host stands with its grant, and all transitions. Pure.
 *
 * A grant lets a host hold its Service VIPs until a deadline, and the leader normally extends it in
 * every heartbeat. With a grant of 1 s that arrives at 0 and is never extended, the host is
 * `granted` until 0.6 s. It is then `overdue`: it renews the kernel's deadline itself, for the VIPs
 * of `keep` pools. Shortly before 1 s it is `ungranted`, and also adopts VIPs that no other host
 * answers for. Rules K1 to K8 in docs/design/grants.md.
 */
import type { Millis } from '../../base/clock.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';

/** A grant is overdue once this part of it has passed. */
const OVERDUE_AFTER = 0.6;
/** A starting agent waits this long for a grant. */
const FIRST_GRANT_MS: Millis = 3_000;
/** The leader repeats a notice in each heartbeat, so one counts only this long. */
const NOTICE_MS: Millis = 1_000;
/** Once there is a grant again, the leader has this long to assign an adopted VIP. */
const REASSIGN_WITHIN_MS: Millis = 10_000;

export interface KeeperState {
  readonly phase: 'starting' | 'granted' | 'overdue' | 'ungranted';
  /** The end of the latest grant; 0 before the first. */
  readonly grantDeadline: Millis;
  /** When the next grant is overdue. */
  readonly overdueAt: Millis;
  /** No VIP is adopted for lack of a grant before this time. */
  readonly adoptFrom: Millis;
  /** When the leader last became able to assign the VIPs that this host has adopted. */
  readonly regainedAt: Millis;
  /** Rule K6: until this time, the leader is known to be unable to commit placements. */
  readonly stalledUntil: Millis;
  /** Rule K7: the only routed VIPs that this host may keep; null if the leader has named none. */
  readonly irreplaceable: ReadonlySet<string> | null;
}

export type KeeperEvent =
  /** The wait for the first grant begins. */
  | { readonly kind: 'started' }
  /** Rule K8: the previous agent has left VIPs in the kernel, which need no grant. */
  | { readonly kind: 'inherited' }
  | { readonly kind: 'grant'; readonly deadline: Millis }
  /** Time has passed, and at least one pool keeps its VIPs. */
  | { readonly kind: 'tick' }
  /** The leader cannot commit placements. */
  | { readonly kind: 'stalled' }
  /** This host has not applied a revocation, and other members have taken all VIPs but these. */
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
      // A grant that arrives too late to be used changes nothing else.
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

/** How much longer the agent may rely on the grant. The kernel's deadline is a little later. */
export function usableMs({ grantDeadline }: KeeperState, now: Millis): Millis {
  return grantDeadline - AGENT_MARGIN_MS - now;
}

export function isLeaderStalled({ stalledUntil }: KeeperState, now: Millis): boolean {
  return now < stalledUntil;
}

/** Rules K3 and K6: no leader replaces a dead holder, so the members must. */
export function mayAdopt(state: KeeperState, now: Millis): boolean {
  return (state.phase === 'ungranted' && now >= state.adoptFrom) || isLeaderStalled(state, now);
}

/** Rule K5: the leader has had its time to assign the VIPs that this host has adopted. */
export function adoptionsHaveEnded({ phase, regainedAt }: KeeperState, now: Millis): boolean {
  return phase !== 'ungranted' && now - regainedAt > REASSIGN_WITHIN_MS;
}
