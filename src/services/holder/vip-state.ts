/**
 * The states of one Service VIP on one host, and all transitions between them. Pure.
 *
 * A state has two parts. The *basis* says why the host wants the VIP. The *phase* says how far the
 * host has come toward *claiming* the VIP, which means answering ARP or NDP for it.
 *
 * Suppose that the leader assigns a VIP to n2, which has a grant. The basis is then `granted`. n2
 * finds the VIP's interface (`unplaced`), and asks whether another device uses the address
 * (`probing`). It arranges to forward the connections that began on the previous holder
 * (`preparing`), and then answers for the VIP (`held`). If n2 loses its grant in a `keep` pool, the
 * phase stays `held`, and the basis becomes `kept`. See docs/design/grants.md.
 */

export interface VipState {
  /**
   * How far this host has come toward answering for the VIP. While the phase is `unplaced`, the
   * VIP's interface has yet to be chosen.
   */
  readonly phase:
    | 'unplaced'
    /** An ARP or NDP probe checks that no other device uses the address. */
    | 'probing'
    /**
     * The address is free. Before this host answers, it sets up the forwarding of the connections
     * that began on other hosts, which it would otherwise reset.
     */
    | 'preparing'
    /** Two clusters share the VIP's pool, and the other cluster answers for the VIP at present. */
    | 'standing-by'
    | 'held'
    /**
     * This host cannot hold the VIP, as when another device uses the address. It tells the leader.
     */
    | 'refused'
    /** The VIP is still refused, while a new probe checks whether the obstacle has gone. */
    | 'rechecking';
  /** Why this host wants the VIP. */
  readonly basis:
    | 'granted'
    /** The VIP is assigned to this host, which has lost its grant but may keep the VIP. */
    | 'kept'
    /** The VIP is not assigned to this host, which holds it because no other host does. */
    | 'adopted'
    /**
     * This host refused the VIP, and the leader has therefore taken the assignment away. The host
     * goes on reporting its refusal until a probe finds that it could hold the VIP. Otherwise the
     * leader would assign the VIP to this host again.
     */
    | 'revoked';
}

export type VipEvent =
  /** The VIP is assigned to this host, and the host has a grant. */
  | 'granted'
  /** The VIP is assigned to this host, the host has no grant, and the pool is a `keep` pool. */
  | 'ungranted'
  | 'adopted'
  /**
   * This host may no longer hold the VIP. The leader has taken the VIP away, or its deadline has
   * passed, or the kernel has given it up to another host.
   */
  | 'revoked'
  /** No Service has the address any more, or this host is releasing all of its VIPs. */
  | 'freed'
  | 'placed'
  /** The VIP now belongs on another interface of this host. */
  | 'moved'
  | 'refused'
  | 'probe-passed'
  | 'other-cluster'
  | 'ready';

/**
 * The state after an event. Null, before or after, means that the VIP is no concern of this host.
 */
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

/** The state as `holdfast service check` prints it, such as `held` or `held (kept)`. */
export function stateName({ phase, basis }: VipState): string {
  return basis === 'granted' ? phase : `${phase} (${basis})`;
}
