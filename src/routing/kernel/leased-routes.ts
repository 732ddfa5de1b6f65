/** Keeps groups of routes in the kernel, each until its deadline. */
import type { Millis } from '../../base/clock.ts';

export interface RouteTable {
  /** Both `add` and `remove` are idempotent. */
  add(address: string): void;
  remove(address: string): void;
  /**
   * Called with the VIPs whose deadline has passed without the agent releasing them, just before
   * their routes are removed.
   */
  expire(addresses: readonly string[]): void;
}

/** Routes that another process has deleted are restored this often. */
const REPAIR_MS: Millis = 2_000;

export class LeasedRoutes {
  readonly #table: RouteTable;
  readonly #addresses = new Map<string, readonly string[]>();
  readonly #deadlines = new Map<string, Millis>();
  #installed: ReadonlySet<string> = new Set();
  /** The names of the groups that are installed; null after their routes have changed. */
  #installedGroups: string | null = null;
  #repairAt: Millis = 0;

  constructor(table: RouteTable) {
    this.#table = table;
  }

  set(group: string, addresses: readonly string[]): void {
    this.#addresses.set(group, addresses);
    this.#installedGroups = null;
  }

  renew(group: string, deadline: Millis): void {
    this.#deadlines.set(group, deadline);
  }

  /** Updates the kernel. Returns when it must be called again. */
  reconcile(now: Millis): Millis {
    const valid = [...this.#deadlines].filter(([, deadline]) => now < deadline);
    const groups = valid.map(([group]) => group);
    const repairs = now >= this.#repairAt;
    if (repairs) this.#repairAt = now + REPAIR_MS;
    if (repairs || groups.join() !== this.#installedGroups) {
      const wanted = new Set(groups.flatMap((group) => this.#addresses.get(group) ?? []));
      const expired = [...this.#addresses.values()]
        .flat()
        .filter((address) => this.#installed.has(address) && !wanted.has(address));
      if (expired.length > 0) this.#table.expire(expired);
      for (const address of this.#installed) if (!wanted.has(address)) this.#table.remove(address);
      for (const address of wanted) {
        if (repairs || !this.#installed.has(address)) this.#table.add(address);
      }
      this.#installed = wanted;
      this.#installedGroups = groups.join();
    }
    return Math.min(this.#repairAt, ...valid.map(([, deadline]) => deadline));
  }
}
