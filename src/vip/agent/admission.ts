/**
 * Limits how many new interfaces the control-plane VIPs start to use at once.
 *
 * Attaching the fence to an interface blocks the thread that also renews the lease. Suppose that a
 * new spec moves five VIPs from eth0 to five VLANs on n1. Attaching five fences in one turn of the
 * event loop could cost n1 its lease. So n1 moves two VIPs in each turn, and the others stay on
 * eth0 until their turn comes. To the other members, n1 has merely applied the spec a little late.
 */
import type { Link } from '../ports.ts';
import type { PlacedVip } from './placement.ts';

/**
 * How many new interfaces get VIPs in one turn of the event loop. VIPs for further interfaces stay
 * on their previous interface meanwhile.
 */
const NEW_LINKS_PER_TURN = 2;

export class Admission {
  /**
   * The last result of {@link admitLinks}. Null before the first call, which admits all interfaces:
   * the agent is still starting then, and has no lease to lose.
   */
  #placed: readonly PlacedVip[] | null = null;

  /**
   * Returns the VIPs with the interfaces that they may use in this turn. If no interface has to
   * wait, the result is the array `placed` itself. Otherwise the caller must call again later.
   *
   * A VIP whose interface has to wait keeps its previous interface. A new VIP has no previous
   * interface, and is left out. The exception is a new VIP that is already an address of this host,
   * which needs its fence at once.
   */
  admitLinks(
    placed: readonly PlacedVip[],
    links: readonly Pick<Link, 'addresses'>[],
  ): readonly PlacedVip[] {
    const before = this.#placed ?? placed;
    const namesOf = (vips: readonly PlacedVip[]): Set<string | null> =>
      new Set(vips.flatMap((vip) => (vip.problem === null ? vip.interface : [])));
    const fresh = namesOf(placed).difference(new Set(before.map((vip) => vip.interface)));
    const deferred = new Set([...fresh].slice(NEW_LINKS_PER_TURN));
    this.#placed = placed;
    if (deferred.size === 0) return placed;
    const former = new Map(before.map((vip) => [vip.address, vip]));
    const here = new Set(links.flatMap(({ addresses }) => addresses.map(({ address }) => address)));
    this.#placed = placed.flatMap((vip) => {
      if (!deferred.has(vip.interface)) return vip;
      return former.get(vip.address) ?? (here.has(vip.address) ? vip : []);
    });
    return this.#placed;
  }
}
