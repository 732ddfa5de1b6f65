/** The fence around the VIPs of this host: armed for them, and why it could not be. */
import { InvariantViolation } from '../base/assert.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { otherPlaces } from './placement.ts';
import { memberOf } from './plan.ts';
import type { Fence, Link, VipPlacement } from './ports.ts';

export class Guard {
  readonly #fence: Fence;
  readonly #log: Logger;
  /** What the fence was last armed for; null where that failed. */
  #armedFor: { readonly vips: readonly VipPlacement[]; readonly links: readonly Link[] } | null =
    null;
  /** The last trouble, to log it once. */
  #trouble: string | null = null;

  constructor(fence: Fence, log: Logger) {
    this.#fence = fence;
    this.#log = log;
  }

  /** Why the fence could not be armed when that was last tried, or null. */
  get trouble(): string | null {
    return this.#trouble;
  }

  /** Closes the fence around the VIPs whose link is there; why it could not, or null. */
  arm(vips: readonly VipPlacement[], links: readonly Link[]): string | null {
    const present = presentOf(vips, links);
    this.#armedFor = null;
    try {
      this.#fence.arm(present, otherPlaces(present, links));
      this.#armedFor = { vips: present, links };
      this.#trouble = null;
    } catch (error) {
      if (error instanceof InvariantViolation) throw error;
      const reason = `fence: ${describeError(error)}`;
      if (this.#trouble !== reason) this.#log.error('vip.fence-failed', { reason });
      this.#trouble = reason;
    }
    return this.#trouble;
  }

  /**
   * Leaves out new VIPs until the whole fence covers them. One that is already on its link waits
   * only for a part of it.
   */
  claimable(vips: readonly VipPlacement[], links: readonly Link[]): readonly VipPlacement[] {
    const covered = vips.filter(({ address }) => this.#fence.lacks?.(address) !== true);
    const lags = ({ address }: VipPlacement): boolean => this.#fence.lags?.(address) === true;
    if (!covered.some(lags)) return covered;
    const isHere = memberOf(
      links.flatMap(({ name, addresses }) =>
        addresses.map(({ address }) => ({ address, interface: name })),
      ),
    );
    return covered.filter((vip) => !lags(vip) || isHere(vip));
  }

  /** The VIPs that are reachable on another link, which the fence cannot cover at once. */
  exposed(vips: readonly VipPlacement[], links: readonly Link[]): readonly string[] {
    const places = this.#fence.uncovered?.(otherPlaces(presentOf(vips, links), links)) ?? [];
    return [...new Set(places.map(({ address }) => address))];
  }

  /** Whether it was armed for just these VIPs on just these links, and stands. */
  isReady(vips: readonly VipPlacement[], links: readonly Link[]): boolean {
    if (this.#armedFor === null) return false;
    const armedFor = keyOf(this.#armedFor.vips, this.#armedFor.links);
    return armedFor === keyOf(presentOf(vips, links), links) && this.#fence.intact();
  }
}

function presentOf(vips: readonly VipPlacement[], links: readonly Link[]): VipPlacement[] {
  const names = new Set(links.map(({ name }) => name));
  return vips.filter((vip) => names.has(vip.interface));
}

/** A link that was made anew under the same name has another index, and no fence. */
function keyOf(vips: readonly VipPlacement[], links: readonly Link[]): string {
  const indexOf = new Map(links.map(({ name, index }) => [name, index]));
  return [...vips, ...otherPlaces(vips, links)]
    .map((vip) => `${vip.address}@${indexOf.get(vip.interface)}`)
    .join(' ');
}
