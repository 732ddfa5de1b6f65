/** Derives the self-tests and forwarding plans of the kernel data paths from the frontends. */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { mapping, type Work } from '../../base/slices.ts';
import { asksToRelay, isKernel, isUserspace, mayRelay } from '../data-path.ts';
import { hasVanished } from '../health/health.ts';
import type { DesiredFrontend, Forwarder, ForwardPlan } from '../ports.ts';
import { type HomeAddresses, preferredBackends, preferring } from '../preference.ts';
import type { LbState } from '../state.ts';
import { candidateOf, pathsToTest } from './candidates.ts';
import type { KernelPaths } from './paths.ts';
import { planOf, planOfAll } from './plans.ts';
import type { Refusals } from './refusals.ts';
import { awaitedIn, type RelayPlanner } from './relay-planner.ts';
import type { Target } from './self-tests.ts';

const FORWARDING_RETURN_MS: Millis = 2_500;

export interface KernelDirectorDeps {
  readonly clock: Clock;
  readonly state: LbState;
  readonly kernel: KernelPaths;
  readonly relay: RelayPlanner;
  readonly refusals: Refusals;
  /** The VIPs that the previous agent relayed. */
  readonly formerlyRelayed: ReadonlySet<string> | undefined;
  readonly localAddresses: () => HomeAddresses;
}

export class KernelDirector {
  readonly #deps: KernelDirectorDeps;
  /**
   * Each frontend's plan with all its eligible backends, before `prefer: local` narrows them. The
   * plans are kept when the worker that runs the health checks dies.
   */
  readonly #plans = new Map<string, ForwardPlan>();
  /** The VIPs that any frontend has had since this process started. */
  readonly #known = new Set<string>();
  /** By VIP, the ports that have had a relay plan. The relay still serves their connections. */
  readonly #relayedPorts = new Map<string, Set<number>>();
  /** The backends whose established connections have been ended. */
  readonly #resetBackends = new Set<string>();
  /** By frontend, the NAT path that is still installed although IP forwarding was turned off. */
  readonly #stranded = new Map<string, Forwarder['kind']>();
  /** By frontend, the timer that ends the connections of such a path after it has been removed. */
  readonly #strandedResets = new Map<string, Timer>();

  constructor(deps: KernelDirectorDeps) {
    this.#deps = deps;
  }

  planOf(name: string): ForwardPlan | undefined {
    return this.#plans.get(name);
  }

  /** Whether any frontend's health checks admit this backend. */
  isEligible({ address, port }: Target): boolean {
    return [...this.#plans.values()].some(({ backends }) =>
      backends.some((it) => it.port === port && it.address === address),
    );
  }

  keepOnly(names: ReadonlySet<string>): void {
    for (const name of this.#plans.keys()) if (!names.has(name)) this.#plans.delete(name);
    this.#deps.relay.keepOnly(names);
  }

  stop(): void {
    for (const timer of this.#strandedResets.values()) timer.cancel();
  }

  /**
   * Ends the connections of each VIP that this process sees for the first time. If such a VIP has
   * conntrack entries, they were left by an agent that was killed.
   */
  *flushStale(): Work {
    for (const { address } of this.#deps.state.frontends) {
      if (this.#known.has(address)) continue;
      this.#known.add(address);
      // `release` spares relayed connections, but this early it may not be known whether members
      // can relay. So if the previous agent relayed this VIP, the connections of every frontend
      // that asks for the relay are spared.
      this.release(address, this.#deps.formerlyRelayed?.has(address) ? asksToRelay : undefined);
      yield;
    }
  }

  /**
   * Ends a VIP's connections by deleting their conntrack entries. Relayed connections are spared,
   * because the members go on serving them wherever the VIP is. This host's backend may be serving
   * some, and without their entries it would reply from its own address instead of the VIP.
   */
  release(
    address: string,
    isRelayed = (frontend: DesiredFrontend): boolean => mayRelay(frontend, this.#deps.kernel),
  ): void {
    const relayed = this.#deps.state.frontendsAt(address).filter(isRelayed);
    const ports = [...relayed.map(({ port }) => port), ...(this.#relayedPorts.get(address) ?? [])];
    this.#deps.kernel.release(address, new Set(ports));
  }

  /** Requests self-tests of the kernel paths that each frontend may or must use. */
  *test(): Work {
    const { state, kernel } = this.#deps;
    const candidates = yield* mapping(state.frontends, (frontend) => {
      const { name } = frontend;
      const awaited = awaitedIn(frontend);
      // `awaited` lists the members that cannot relay yet, such as one that has just joined. A new
      // member may have the address of a former host that passed the self-test, so forget that
      // result.
      for (const each of frontend.backends) {
        if (awaited.includes(each.address)) kernel.forget(name, each);
      }
      const { backends } = planOf(frontend, state.reports.get(name), this.#plans.get(name));
      const kinds = pathsToTest(frontend, state.pathOf(name), kernel);
      return kinds.map((kind) => candidateOf(frontend, kind, backends, state.reports.get(name)));
    });
    kernel.consider(candidates.flat());
  }

  /** Sets the plans of the kernel paths, and ends the connections to vanished backends. */
  *forward(): Work {
    const { state, kernel, relay, refusals, localAddresses } = this.#deps;
    kernel.access.want(state.frontends);
    const plans = new Map<Forwarder['kind'], ForwardPlan[]>();
    const add = (kind: Forwarder['kind'], plan: ForwardPlan): void => {
      if (!plans.has(kind)) plans.set(kind, []);
      plans.get(kind)?.push(plan);
    };
    const active: [Forwarder['kind'], ForwardPlan][] = [];
    const isAnyRelayed = state.frontends.some((each) => mayRelay(each, kernel));
    const home = isAnyRelayed ? localAddresses() : state.home;
    for (const frontend of state.frontends) {
      const { name } = frontend;
      yield;
      const report = state.reports.get(name);
      const kind = this.#kindOf(name);
      this.#resetStranded(frontend);
      const plan = planOf(frontend, report, this.#planBefore(frontend));
      // The holder may relay connections to this host, whichever path this host uses itself.
      const relayed = relay.plan(frontend, { plan, report, leads: kind === 'relay', home });
      if (kind === null && relayed === null) {
        this.#plans.delete(name);
        continue;
      }
      this.#plans.set(name, plan);
      if (relayed !== null) {
        add('relay', refusals.adjust(relayed));
        const ports = this.#relayedPorts.get(relayed.address) ?? new Set();
        this.#relayedPorts.set(relayed.address, ports.add(relayed.port));
      }
      if (kind === null) continue;
      if (kind !== 'relay') {
        const adjusted = kind === 'nftables' ? refusals.adjust(plan) : plan;
        add(kind, preferring(adjusted, preferredBackends(frontend, state.home)));
      }
      active.push([kind, plan]);
    }
    kernel.want(plans);
    yield* mapping(active, ([kind, plan]) => this.#severVanished(kind, plan));
  }

  /**
   * The kernel data path that the frontend needs, or null. If the frontend is changing to the
   * proxy, its previous kernel path stays until the proxy has taken over.
   */
  #kindOf(name: string): Forwarder['kind'] | null {
    const { state, kernel } = this.#deps;
    const path = state.pathOf(name);
    if (isKernel(path)) return path;
    if (!isUserspace(path)) return null;
    return state.isProxied(name) ? null : kernel.installed(name);
  }

  /**
   * Returns the frontend's previous plan. A backend that has no health result yet stays eligible if
   * it is in that plan. For a relayed frontend without a previous plan, all backends count as
   * eligible, because each member passes on the connections that it cannot serve.
   */
  #planBefore(frontend: DesiredFrontend): ForwardPlan | undefined {
    const before = this.#plans.get(frontend.name);
    return before ?? (mayRelay(frontend, this.#deps.kernel) ? planOfAll(frontend) : undefined);
  }

  /**
   * When IP forwarding is turned off, the connections that NAT has sent to other hosts hang, and
   * their conntrack entries keep them from the proxy. They are ended once the NAT rules are gone,
   * because until then the rules would create new entries. Forwarding may be back in a moment, as
   * during `sysctl --system`, so TCP connections first wait for that. UDP flows do not wait,
   * because the proxy can continue them.
   */
  #resetStranded(frontend: DesiredFrontend): void {
    const { clock, state, kernel } = this.#deps;
    const { name, address, protocol, backends } = frontend;
    const [former, installed] = [this.#stranded.get(name), kernel.installed(name)];
    this.#stranded.delete(name);
    if (state.paths.get(name)?.missingSysctl === undefined || installed === 'relay') return;
    if (installed !== null) this.#stranded.set(name, installed);
    if (installed !== null || former === undefined) return;
    const reset = (): void => {
      this.#strandedResets.delete(name);
      // This finds no backend if forwarding is on again.
      const remote = backends.filter((each) => kernel.missingSysctl(address, [each]) !== null);
      for (const backend of remote) kernel.resetBackend(former, planOfAll(frontend), backend);
    };
    this.#strandedResets.get(name)?.cancel();
    if (protocol === 'udp') reset();
    else this.#strandedResets.set(name, clock.after(FORWARDING_RETURN_MS, reset));
  }

  #severVanished(kind: Forwarder['kind'], plan: ForwardPlan): void {
    for (const backend of this.#deps.state.reports.get(plan.name)?.backends ?? []) {
      const isGone = hasVanished(backend, plan.protocol);
      if (!isGone && this.#resetBackends.size === 0) continue;
      const key = `${plan.name} ${backend.name} ${backend.address} ${backend.port}`;
      if (!isGone) this.#resetBackends.delete(key);
      if (!isGone || this.#resetBackends.has(key)) continue;
      this.#resetBackends.add(key);
      this.#deps.kernel.resetBackend(kind, plan, { ...backend, mode: 'masquerade' });
    }
  }
}
