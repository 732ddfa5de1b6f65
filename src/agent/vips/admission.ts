/**
 * Spreads many new VIPs over several turns, because placing and fencing them cannot be sliced. To
 * the cluster, this host has merely applied the spec late. The VIP controller paces removals.
 */
import type { VipSpec } from '../../cluster/spec/spec.ts';
import type { Link } from '../../vip/ports.ts';

export const NEW_VIPS_PER_TURN = 128;

export class Admission {
  /** Null at the start, when no lease depends on this thread yet. */
  #admitted: ReadonlySet<string> | null = null;

  /** The VIPs to deal with now. One that is already on this host needs its fence at once. */
  admit(wanted: readonly VipSpec[], links: readonly Pick<Link, 'addresses'>[]): readonly VipSpec[] {
    const before = this.#admitted;
    const fresh = wanted.filter(({ address }) => before?.has(address) === false);
    const deferred = new Set(fresh.slice(NEW_VIPS_PER_TURN).map(({ address }) => address));
    if (deferred.size > 0) {
      for (const { addresses } of links)
        for (const { address } of addresses) deferred.delete(address);
    }
    const admitted = wanted.filter(({ address }) => !deferred.has(address));
    this.#admitted = new Set(admitted.map(({ address }) => address));
    return admitted;
  }
}
