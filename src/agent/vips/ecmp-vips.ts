/**
 * Control-plane VIPs in ECMP mode, which every ready voter holds under its grant. They are not
 * exclusive and so have no fence: a hung host keeps serving until its route is withdrawn.
 */
import type { Millis } from '../../base/clock.ts';
import { VipController, type VipControllerParts } from '../../vip/controller.ts';
import type { AddressTable, Fence, VipPlacement } from '../../vip/ports.ts';
import { quiet } from './granted-vips.ts';

/** The load balancer of a new agent starts, and checks its backends, before it attracts clients. */
const START_DELAY_MS: Millis = 2_000;

const noFence: Fence = {
  kind: 'none',
  arm: () => undefined,
  open: () => undefined,
  shut: () => undefined,
  intact: () => true,
  disarm: () => undefined,
};

export class EcmpVips {
  readonly controller: VipController;
  /** The address table without these VIPs, which the lease's controller would remove. */
  readonly rest: AddressTable;
  readonly #clock: VipControllerParts['clock'];
  #readyAt: Millis | null = null;
  #deadline: Millis = 0;
  #isUsed = false;

  constructor(deps: Omit<VipControllerParts, 'fence'>) {
    const { table } = deps;
    const own = new Set<string>();
    this.#clock = deps.clock;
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

  /** @param refusal why this host holds none of them, or null */
  set(vips: readonly VipPlacement[], refusal: string | null): void {
    this.#readyAt ??= this.#clock.now() + START_DELAY_MS;
    if (!this.#isUsed) {
      if (vips.length === 0) return;
      this.controller.start();
      this.#isUsed = true;
    }
    const hold = refusal === null ? { epoch: 0, deadline: this.#deadline } : null;
    this.controller.set({ vips, hold, reason: refusal ?? 'every ready member holds it (ECMP)' });
  }

  extend(deadline: Millis): void {
    if (!this.#isUsed || this.#clock.now() < (this.#readyAt ?? 0)) return;
    this.#deadline = deadline;
    this.controller.renew(deadline);
  }

  stop(): void {
    if (this.#isUsed) this.controller.stop();
  }
}
