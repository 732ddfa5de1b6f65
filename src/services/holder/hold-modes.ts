/**
 * Tells the *responder*, the eBPF program that answers for Service VIPs, on which terms this host
 * holds each VIP. These terms are the VIP's *hold mode*:
 *
 * - `exclusive`: the VIP ends with the grant.
 * - `kept`: the VIP, of a `keep` pool, outlasts the grant for as long as the agent runs. Without a
 *   grant, the responder gives the VIP up if another host answers for it.
 * - `adopted`: the VIP is not assigned to this host. The responder always gives it up if another
 *   host answers for it.
 *
 * A kept or adopted VIP can also be *sole*: no other member can hold it, as when a `Local` Service
 * has its only pod on this host. Releasing a sole VIP would help no client, so the responder serves
 * it for 10 min even without an agent (rule K8 in docs/design/without-quorum.md).
 */
import type { Clock } from '../../base/clock.ts';
import { SOLE_MS } from '../../cluster/state/sole-vips.ts';
import type { HoldMode, Responder } from '../../vip/responder.ts';
import type { Entry } from './vip-entries.ts';

interface HoldModesDeps {
  readonly clock: Clock;
  readonly responder: Pick<Responder, 'extendSole' | 'setHoldMode'>;
}

export class HoldModes {
  readonly #deps: HoldModesDeps;
  /**
   * The VIPs that the responder has been told are sole. A VIP is added only after this host has
   * begun to answer for it.
   */
  readonly #sole = new Set<Entry>();
  /** Caches {@link soleAddresses}. Reset to null when {@link set} changes `#sole`. */
  #soleList: readonly string[] | null = null;

  constructor(deps: HoldModesDeps) {
    this.#deps = deps;
  }

  /** The VIPs that the kernel would go on serving without the agent. */
  get sole(): ReadonlySet<Entry> {
    return this.#sole;
  }

  /**
   * The addresses of the sole VIPs. Returns the same array object until they change, so that a
   * caller can cheaply skip writing them to disk again.
   */
  soleAddresses(): readonly string[] {
    this.#soleList ??= [...this.#sole].map(({ address }) => address);
    return this.#soleList;
  }

  /** Sets the VIP's hold mode, and works out whether the VIP is sole. Writes only changes. */
  set(entry: Entry, holdMode: HoldMode): void {
    const { clock, responder } = this.#deps;
    const isSole = entry.isSole && entry.wasClaimed && holdMode !== 'exclusive';
    const hasChanged = isSole !== this.#sole.has(entry);
    if (isSole && this.#sole.size === 0) responder.extendSole(clock.now() + SOLE_MS);
    if (hasChanged || entry.holdMode !== holdMode)
      responder.setHoldMode(entry.address, holdMode, isSole);
    entry.holdMode = holdMode;
    if (!hasChanged) return;
    if (isSole) this.#sole.add(entry);
    else this.#sole.delete(entry);
    this.#soleList = null;
  }

  /** Restarts the 10 min for which the sole VIPs would outlast this agent. */
  extendSole(): void {
    const { clock, responder } = this.#deps;
    if (this.#sole.size > 0) responder.extendSole(clock.now() + SOLE_MS);
  }

  /** Call before a stop that must remove all VIPs from the kernel, including the sole ones. */
  forgetSole(): void {
    this.#sole.clear();
  }
}
