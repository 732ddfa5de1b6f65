/**
 * Tells the fence which VIPs to cover, and on which interfaces. That is called *arming* the fence,
 * and is separate from opening and closing it (docs/design/fence.md).
 *
 * Linux answers for an address on any interface. If n1 holds a VIP on eth0, and eth1 is in the same
 * subnet, clients can reach the VIP through eth1 too. So the fence must cover each VIP on its own
 * interface, and also *elsewhere*.
 *
 * On a host without eBPF, covering another interface takes a run of `nft` in the background. If
 * eth1 comes up while n1 holds the VIP, the VIP is *exposed* there until that run has ended.
 */
import { InvariantViolation } from '../base/assert.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { otherPlaces } from './interface-choice.ts';
import { memberOf, samePlacements } from './plan.ts';
import type { Fence, Link, VipPlacement } from './ports.ts';

/** What the fence must cover: each VIP on its own interface, and on the others that reach it. */
interface Coverage {
  readonly vips: readonly VipPlacement[];
  readonly elsewhere: readonly VipPlacement[];
  /**
   * The kernel's indexes of all those interfaces, joined. An interface that was deleted and created
   * again has the same name but has lost its fence, and only its new index shows that.
   */
  readonly indexes: string;
}

export class Guard {
  readonly #fence: Fence;
  readonly #log: Logger;
  readonly #holds: (address: string) => boolean;
  /** What the last {@link arm} has covered. Null if that call failed, and after {@link amend}. */
  #armedFor: Coverage | null = null;
  /** The last arguments and result of `#coverage`, which one pass asks for several times. */
  #cached: readonly [readonly VipPlacement[], readonly Link[], Coverage] | null = null;
  /** Set when arming fails, and cleared when it succeeds. Only a new error is logged. */
  #error: string | null = null;

  constructor(fence: Fence, log: Logger, holds = (_address: string): boolean => false) {
    this.#fence = fence;
    this.#log = log;
    this.#holds = holds;
  }

  /** The error of the last attempt to arm the fence, or null. */
  get error(): string | null {
    return this.#error;
  }

  /**
   * Arms the fence for the VIPs whose interface exists. Returns the error, or null.
   *
   * If a held VIP is {@link exposed} on an interface, that interface is left out for now. The
   * caller releases the VIP first, and a later call then covers the interface.
   */
  arm(vips: readonly VipPlacement[], links: readonly Link[]): string | null {
    const wanted = this.#coverage(vips, links);
    const exposed = new Set(this.#exposedOf(wanted));
    const elsewhere = wanted.elsewhere.filter((place) => !exposed.has(place));
    if (this.#attempt(() => this.#fence.arm(wanted.vips, elsewhere)) === null) {
      this.#armedFor = { ...wanted, elsewhere };
    }
    return this.#error;
  }

  /**
   * Like {@link arm}, but passes on only the addresses that change. For a fence that has
   * {@link Fence.amend}.
   *
   * @param all all VIPs after the change. The fence is attached to their interfaces, and to every
   *   interface on which routed traffic can arrive.
   */
  amend(
    { added, removed }: { readonly added: readonly string[]; readonly removed: readonly string[] },
    all: readonly VipPlacement[],
    links: readonly Link[],
  ): string | null {
    const own = new Set(all.map((vip) => vip.interface));
    const used = links.filter(({ name, isUplink }) => own.has(name) || (isUplink && own.size > 0));
    const interfaces = used.map(({ name }) => name);
    return this.#attempt(() => this.#fence.amend?.(added, removed, interfaces));
  }

  #attempt(change: () => void): string | null {
    this.#armedFor = null;
    try {
      change();
      this.#error = null;
    } catch (error) {
      if (error instanceof InvariantViolation) throw error;
      const reason = `fence: ${describeError(error)}`;
      if (this.#error !== reason) this.#log.error('vip.fence-failed', { reason });
      this.#error = reason;
    }
    return this.#error;
  }

  /**
   * Returns those of the VIPs that may be claimed now. The fence can consist of an eBPF part and an
   * nftables part, and a part may still be updating in the background. A VIP normally waits until
   * all parts cover it. If another tool has already put the VIP on its interface, waiting would
   * interrupt its clients, so one part is enough.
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

  /**
   * Returns the held VIPs that are *exposed*: clients can reach them through an interface that has
   * no fence for them yet, and that can get one only from a run of `nft` in the background.
   */
  exposed(vips: readonly VipPlacement[], links: readonly Link[]): readonly string[] {
    return [...new Set(this.#exposedOf(this.#coverage(vips, links)).map(({ address }) => address))];
  }

  /** Whether the fence is intact and armed for exactly these VIPs and links. */
  isReady(vips: readonly VipPlacement[], links: readonly Link[]): boolean {
    return this.#isArmedFor(this.#coverage(vips, links)) && this.#fence.intact();
  }

  #exposedOf(wanted: Coverage): readonly VipPlacement[] {
    if (this.#fence.uncovered === undefined || this.#isArmedFor(wanted)) return [];
    return this.#fence.uncovered(wanted.elsewhere.filter(({ address }) => this.#holds(address)));
  }

  #isArmedFor({ vips, elsewhere, indexes }: Coverage): boolean {
    const armed = this.#armedFor;
    if (armed?.indexes !== indexes) return false;
    return samePlacements(armed.vips, vips) && samePlacements(armed.elsewhere, elsewhere);
  }

  #coverage(vips: readonly VipPlacement[], links: readonly Link[]): Coverage {
    if (this.#cached?.[0] !== vips || this.#cached[1] !== links) {
      this.#cached = [vips, links, coverageOf(vips, links)];
    }
    return this.#cached[2];
  }
}

function coverageOf(all: readonly VipPlacement[], links: readonly Link[]): Coverage {
  const indexOf = new Map(links.map(({ name, index }) => [name, index]));
  const vips = all.filter((vip) => indexOf.has(vip.interface));
  const elsewhere = otherPlaces(vips, links);
  const names = new Set([...vips, ...elsewhere].map((place) => place.interface));
  return { vips, elsewhere, indexes: [...names].map((name) => indexOf.get(name)).join() };
}
