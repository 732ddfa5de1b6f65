/** Assigns frontends to the workers, and steers clients to those that the proxy serves. */
import { mapping, type Work } from '../../base/slices.ts';
import { isUserspace, resolveDataPath } from '../data-path.ts';
import { pathsToTest } from '../kernel/candidates.ts';
import type { KernelPaths } from '../kernel/paths.ts';
import type { DesiredFrontend, Redirect } from '../ports.ts';
import { preferredBackends } from '../preference.ts';
import type { LbState } from '../state.ts';
import type { WorkerPool } from './pool.ts';

export class WorkerDirector {
  readonly #state: LbState;
  readonly #kernel: KernelPaths;
  readonly #pool: WorkerPool;
  /** The local port of each frontend. A restarted worker listens on the same one. */
  readonly #ports = new Map<string, number>();
  /** The last assignment. */
  #assigned: { readonly frontends: readonly DesiredFrontend[]; readonly carried: string } | null =
    null;

  constructor(state: LbState, kernel: KernelPaths, pool: WorkerPool) {
    this.#state = state;
    this.#kernel = kernel;
    this.#pool = pool;
  }

  keepOnly(names: ReadonlySet<string>): void {
    for (const name of this.#ports.keys()) if (!names.has(name)) this.#ports.delete(name);
  }

  /** Remembers the ports in the latest reports. */
  notePorts(): void {
    for (const { name } of this.#state.frontends) {
      const port = this.#state.reports.get(name)?.port ?? 0;
      if (port > 0) this.#ports.set(name, port);
    }
  }

  /**
   * Sends the frontends to the workers, if anything has changed.
   * @param isNew the worker has just started, and needs the assignment even if it is unchanged
   */
  *assign(isNew = false): Work {
    const state = this.#state;
    const assignments = yield* mapping(state.balanced(), (frontend) => {
      // Workers do not need to know how members relay.
      const { relay: _relay, ...rest } = frontend;
      return {
        frontend: { ...rest, backends: frontend.backends.filter((each) => !state.loops(each)) },
        carries: this.#isCarried(frontend),
        preferredPort: this.#ports.get(frontend.name) ?? 0,
        preferred: preferredBackends(frontend, state.home),
      };
    });
    // The frontends' local ports are left out of the comparison. The worker chose them, so a
    // changed port is no reason to send it a new assignment.
    const carried = assignments
      .map((each) => `${each.frontend.name} ${each.carries} ${each.preferred}`)
      .join();
    const before = this.#assigned;
    if (!isNew && before?.frontends === state.frontends && before.carried === carried) return;
    this.#assigned = { frontends: state.frontends, carried };
    this.#pool.assign(assignments);
  }

  redirects(): readonly Redirect[] {
    return this.#state.frontends.flatMap((frontend) => {
      const { name, address, port, protocol } = frontend;
      const toPort = this.#ports.get(name);
      if (toPort === undefined || !this.#isCarried(frontend)) return [];
      return { address, port, protocol, toPort };
    });
  }

  /** The names of the frontends that these redirects serve. */
  steeredBy(redirects: readonly Redirect[]): ReadonlySet<string> {
    const keyOf = ({ address, port, protocol }: Omit<Redirect, 'toPort'>): string =>
      `${address} ${port} ${protocol}`;
    const keys = new Set(redirects.map(keyOf));
    const steered = this.#state.frontends.filter((each) => keys.has(keyOf(each)));
    return new Set(steered.map(({ name }) => name));
  }

  /**
   * Whether the proxy should accept this frontend's clients. When a frontend changes to a kernel
   * path, the proxy continues until that path has taken over. It also stands by for the clients
   * that the relay cannot pass on to another host.
   */
  #isCarried(frontend: DesiredFrontend): boolean {
    const { name } = frontend;
    const [path, kernel] = [this.#state.pathOf(name), this.#kernel];
    if (path === 'relay' && kernel.strandsClients(frontend)) return true;
    // The path is resolved again, because a self-test may have passed since `path` was chosen in an
    // earlier turn of the event loop.
    if (isUserspace(path) && isUserspace(resolveDataPath(frontend, kernel).dataPath)) {
      // While a self-test may still choose a kernel path, no proxy is started: starting one takes
      // longer than waiting for the test. A proxy that already has the clients keeps them.
      if (this.#state.steered.has(name)) return true;
      return !pathsToTest(frontend, path, kernel).some((kind) => kernel.isDeciding(name, kind));
    }
    return path !== 'none' && this.#state.steered.has(name) && kernel.installed(name) === null;
  }
}
