/** The states of a Service VIP on a host, and all transitions. See docs/design/grants.md. Pure. */

export interface VipState {
  /** How far the claim has come. */
  readonly phase:
    | 'unplaced'
    | 'probing'
    /** No host objects, but the connections of former holders cannot be passed on yet. */
    | 'preparing'
    /** It is the turn of the other cluster of a shared pool. */
    | 'standing-by'
    | 'held'
    | 'refused'
    /** Still refused, and probed again. */
    | 'rechecking';
  /** Why this host wants the VIP. */
  readonly basis:
    | 'granted'
    /** Assigned to this host, which has no grant. */
    | 'kept'
    /** Not assigned to this host, but no other answered for it. */
    | 'adopted'
    /** Only the refusal remains, so that the leader does not send the VIP back. */
    | 'revoked';
}

export type VipEvent =
  /** It is assigned to this host, which has a grant. */
  | 'granted'
  /** It is assigned to this host, which has none, and its pool keeps VIPs. */
  | 'ungranted'
  | 'adopted'
  /** Also: it has lapsed or was yielded (rules K1 and K2). */
  | 'revoked'
  | 'freed'
  | 'placed'
  /** The VIP now belongs on another interface. */
  | 'moved'
  | 'refused'
  | 'probe-passed'
  | 'other-cluster'
  | 'ready';

/** Null: this host has nothing to do with the VIP. */
export function transition(state: VipState | null, event: VipEvent): VipState | null {
  if (state === null)
    return event === 'granted' || event === 'adopted' ? { phase: 'unplaced', basis: event } : null;
  const { phase, basis } = state;
  switch (event) {
    case 'granted':
    case 'adopted':
      return { phase, basis: event };
    case 'ungranted': {
      const stays = basis === 'granted' ? phase === 'held' : basis !== 'revoked';
      return stays ? { phase, basis: 'kept' } : transition(state, 'revoked');
    }
    case 'revoked':
      return isRefused(state) ? { phase, basis: 'revoked' } : null;
    case 'freed':
      return null;
    case 'placed':
      if (phase === 'held') return state;
      return { phase: isRefused(state) ? 'rechecking' : 'probing', basis };
    case 'moved':
      return phase === 'held' ? { phase: 'unplaced', basis } : state;
    case 'refused':
      return { phase: 'refused', basis };
    case 'probe-passed':
      if (phase !== 'probing' && phase !== 'rechecking') return state;
      return basis === 'revoked' ? null : { phase: 'preparing', basis };
    case 'other-cluster':
      return phase === 'preparing' || phase === 'held' ? { phase: 'standing-by', basis } : state;
    case 'ready':
      return phase === 'preparing' ? { phase: 'held', basis } : state;
  }
}

export function isRefused(state: VipState | null): boolean {
  return state?.phase === 'refused' || state?.phase === 'rechecking';
}

/** As `service check` prints it. */
export function stateName({ phase, basis }: VipState): string {
  return basis === 'granted' ? phase : `${phase} (${basis})`;
}
