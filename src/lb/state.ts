/** What the load balancer knows about its frontends. The controller and its directors share it. */
import { sameData } from '../base/same-data.ts';
import type { ResolvedDataPath } from './data-path.ts';
import type { DesiredBackend, DesiredFrontend } from './ports.ts';
import type { HomeAddresses } from './preference.ts';
import type { FrontendReport } from './worker/protocol.ts';

export class LbState {
  /** The active data path of each frontend. */
  paths: ReadonlyMap<string, ResolvedDataPath> = new Map();
  reports: ReadonlyMap<string, FrontendReport> = new Map();
  /** The frontends whose clients the kernel now redirects to the proxy. */
  steered: ReadonlySet<string> = new Set();
  /** This host's addresses, without the VIPs. Empty unless a frontend has `prefer: local`. */
  home: HomeAddresses = new Set();
  #frontends: readonly DesiredFrontend[] = [];
  #byPort: ReadonlyMap<number, readonly DesiredFrontend[]> = new Map();
  #byAddress: ReadonlyMap<string, readonly DesiredFrontend[]> = new Map();

  /** The same array until a frontend changes. */
  get frontends(): readonly DesiredFrontend[] {
    return this.#frontends;
  }

  /**
   * Sets the frontends, and returns whether anything changed. An unchanged frontend stays the same
   * object, so that caches which are keyed by that object stay valid.
   */
  setFrontends(desired: readonly DesiredFrontend[]): boolean {
    const current = this.#frontends;
    const before = new Map(current.map((each) => [each.name, each]));
    const next = desired.map((each) => {
      const known = before.get(each.name);
      return known !== undefined && sameData(known, each) ? known : each;
    });
    if (next.length === current.length && next.every((it, at) => it === current[at])) return false;
    this.#frontends = next;
    this.#byPort = Map.groupBy(next, ({ port }) => port);
    this.#byAddress = Map.groupBy(next, ({ address }) => address);
    return true;
  }

  frontendsAt(address: string): readonly DesiredFrontend[] {
    return this.#byAddress.get(address) ?? [];
  }

  /** The frontends that have a data path. */
  balanced(): readonly DesiredFrontend[] {
    return this.#frontends.filter(({ name }) => this.pathOf(name) !== 'none');
  }

  pathOf(name: string): ResolvedDataPath['dataPath'] {
    return this.paths.get(name)?.dataPath ?? 'none';
  }

  isProxied(name: string): boolean {
    return this.steered.has(name) && this.reports.get(name)?.serving === true;
  }

  /** Whether the backend is itself a frontend, which would forward connections in a loop. */
  loops({ address, port }: DesiredBackend): boolean {
    return this.#byPort.get(port)?.some((each) => each.address === address) ?? false;
  }
}
