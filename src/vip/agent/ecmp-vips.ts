/**
 * Holds the control-plane VIPs that have `ecmp: true`.
 *
 * Such a VIP has several holders. n1, n2 and n3 each announce a route to it, and the router divides
 * the clients among them. Each ready voter holds the VIP for as long as it has a grant from the
 * leader, so these VIPs get a controller of their own, apart from the VIPs under the lease.
 *
 * Several holders are intended here, so there is no fence. A host whose agent hangs goes on serving
 * clients until its route is withdrawn.
 */
import type { Millis } from '../../base/clock.ts';
import { VipController } from '../controller.ts';
import type { AddressTable, Fence, VipPlacement } from '../ports.ts';
import { quiet } from '../quiet-log.ts';
import type { VipControllerDeps } from '../reconciler.ts';

/**
 * A starting agent announces no route until its load balancer is ready for clients. After this time
 * it stops waiting, so that one frontend which cannot start does not keep all VIPs down.
 */
const MAX_START_MS: Millis = 30_000;
const STARTING = 'waiting for the load balancer and a grant';

const noFence: Fence = {
  kind: 'none',
  arm: () => undefined,
  open: () => undefined,
  shut: () => undefined,
  intact: () => true,
  disarm: () => undefined,
};

/**
 * Invariants:
 * - The controller is started only once there is an ECMP VIP, so an unused feature costs nothing.
 * - Each address that Holdfast has added is visible to only one of the two controllers.
 */
export class EcmpVips {
  readonly controller: VipController;
  /**
   * The address table to give to the other controller, which manages the leader's VIPs under the
   * lease. This table hides the ECMP VIPs. A controller deletes every address that Holdfast has
   * added and that it has not been told to hold, so the other controller would otherwise delete
   * them.
   */
  readonly rest: AddressTable;
  readonly #clock: VipControllerDeps['clock'];
  readonly #isBalancing: () => boolean;
  readonly #readyAt: Millis;
  /** This and `#refusal` are the last arguments of {@link set}, kept for the first grant. */
  #vips: readonly VipPlacement[] = [];
  #refusal: string | null = null;
  /**
   * The end of this member's grant. It stays 0, and no VIP is held, until {@link extend} is called
   * with the load balancer ready, or after {@link MAX_START_MS}.
   */
  #deadline: Millis = 0;
  /** Whether the controller runs. Set by the first {@link set} with a VIP, cleared by `stop`. */
  #isUsed = false;

  constructor(deps: Omit<VipControllerDeps, 'fence'>, isBalancing = (): boolean => true) {
    const { table } = deps;
    const own = new Set<string>();
    this.#clock = deps.clock;
    this.#isBalancing = isBalancing;
    this.#readyAt = deps.clock.now() + MAX_START_MS;
    this.rest = {
      links: () => table.links(),
      put: (vips, lifetime) => table.put(vips, lifetime),
      remove: (addresses) => table.remove(addresses),
      ours: () => table.ours().filter(({ address }) => !own.has(address)),
      defaultRoute: (family, name) => table.defaultRoute(family, name),
      watch: (onChange) => table.watch(onChange),
    };
    this.controller = new VipController({
      ...deps,
      fence: noFence,
      log: quiet(deps.log, 'vip.ecmp-'),
      table: {
        ...this.rest,
        put(vips, lifetime) {
          for (const { address } of vips) own.add(address);
          return table.put(vips, lifetime);
        },
        remove(addresses) {
          table.remove(addresses);
          for (const address of addresses) own.delete(address);
        },
        ours: () => table.ours().filter(({ address }) => own.has(address)),
      },
    });
  }

  /**
   * Sets the ECMP VIPs.
   *
   * @param refusal why this host must hold none of them, such as a drain; null if it may hold them
   */
  set(vips: readonly VipPlacement[], refusal: string | null): void {
    if (!this.#isUsed) {
      if (vips.length === 0) return;
      this.controller.start();
      this.#isUsed = true;
    }
    this.#vips = vips;
    this.#refusal = refusal;
    const reason = refusal ?? (this.#deadline === 0 ? STARTING : null);
    const hold = reason === null ? { epoch: 0, deadline: this.#deadline } : null;
    this.controller.set({ vips, hold, reason: reason ?? 'every ready member holds it (ECMP)' });
  }

  /** The leader has extended this member's grant until `deadline`. */
  extend(deadline: Millis): void {
    if (!this.#isUsed) return;
    const isFirst = this.#deadline === 0;
    if (isFirst && this.#clock.now() < this.#readyAt && !this.#isBalancing()) return;
    this.#deadline = deadline;
    if (isFirst) this.set(this.#vips, this.#refusal);
    else this.controller.renew(deadline);
  }

  stop(): void {
    if (this.#isUsed) this.controller.stop();
    this.#isUsed = false;
  }
}
