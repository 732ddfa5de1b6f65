/**
 * Routes the replies of pools with a gateway, on every member that has the pool's interface: with
 * spreading and connection handover, it is not only the holder that replies. A network manager or
 * a firewall may remove the rules at any time, so they are checked twice a second.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostOf } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { gatewaySlots, MAX_SLOTS } from '../../cluster/spec/pool-gateway.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { ReturnPathProblem } from '../../cluster/status/document.ts';
import type { NodeId } from '../../raft/types.ts';
import type { GatewayKernel, GatewayRoute } from '../../vip/gateway.ts';
import type { PoolPlaces } from '../holder/pool-places.ts';
import { gatewayRoutes } from './plan.ts';

const CHECK_MS: Millis = 500;
const RETRY_MS: Millis = 5_000;
/** Each is three unanswered ARP or NDP requests. */
const FAILED_RESOLUTIONS = 2;
const MAX_ALARMS = 5;

export interface GatewaysDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly kernel: GatewayKernel;
  readonly state: () => ClusterState;
  readonly places: () => Pick<PoolPlaces, 'place' | 'links'>;
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf: (host: string) => string | null;
}

export class Gateways {
  readonly #deps: GatewaysDeps;
  #routes: readonly GatewayRoute[] = [];
  /** What the routes were derived from. Null before the first check. */
  #inputs: readonly unknown[] | null = null;
  /** By gateway and interface. */
  #failedResolutions: ReadonlyMap<string, number> = new Map();
  #failure: string | null = null;
  #timer: Timer | null = null;
  #phase: 'new' | 'waiting' | 'applying' | 'stopped' = 'new';

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
  }

  /** Call once the state is current, because it removes what that state does not have. */
  start(): void {
    this.#phase = 'waiting';
    void this.#check();
  }

  /** Call after a change of the state. */
  changed(): void {
    if (this.#phase !== 'waiting') return;
    const hasGateway = this.#deps.state().spec.pools?.some(({ gateway }) => gateway) === true;
    if (this.#timer === null && hasGateway) this.#checkAfter(0);
  }

  /** The rules stay, for the connections that this host serves without its agent. */
  stop(): void {
    this.#phase = 'stopped';
    this.#timer?.cancel();
    this.#deps.kernel.close();
  }

  alarms(): readonly Alarm<'service-gateway-failing' | 'service-gateway-silent'>[] {
    if (this.#failure !== null)
      return [{ code: 'service-gateway-failing', message: failureText(this.#failure) }];
    return this.#silent()
      .slice(0, MAX_ALARMS)
      .map((route) => ({
        code: 'service-gateway-silent',
        subject: `${route.gateway} of ${route.pool}`,
        message: silenceText(route),
      }));
  }

  /** The same faults by pool, for `service check` and `doctor`. */
  problems(): readonly ReturnPathProblem[] {
    const failure = this.#failure;
    return (failure === null ? this.#silent() : this.#routes).map((route) => ({
      ...{ pool: route.pool, family: route.family, interface: route.interface, isFault: true },
      message: failure === null ? silenceText(route) : failureText(failure),
      hint:
        failure === null
          ? "check the pool's `gateway`, and the VLAN of the switch port"
          : "see the agent's log",
    }));
  }

  #silent(): readonly GatewayRoute[] {
    const counts = this.#failedResolutions;
    return this.#routes.filter((route) => (counts.get(keyOf(route)) ?? 0) >= FAILED_RESOLUTIONS);
  }

  async #check(): Promise<void> {
    const { kernel, log, state } = this.#deps;
    this.#phase = 'applying';
    let failure: string | null = null;
    try {
      const links = this.#plan();
      await kernel.apply(this.#routes);
      if (this.#isStopped()) return;
      this.#resolve(links);
    } catch (error) {
      if (this.#isStopped()) return;
      failure = describeError(error);
    }
    const { pools = [] } = state().spec;
    const count = pools.filter(({ gateway }) => gateway).length;
    if (count > gatewaySlots(pools).size) failure ??= `at most ${MAX_SLOTS} pools can have one`;
    if (failure !== null && this.#failure === null)
      log.warn('services.gateway-failed', { reason: failure });
    // A host that uses no gateway may lack nftables or routing rules, which is no fault.
    this.#failure = count > 0 ? failure : null;
    this.#phase = 'waiting';
    if (this.#failure !== null) this.#checkAfter(RETRY_MS);
    else if (count + this.#routes.length > 0) this.#checkAfter(CHECK_MS);
  }

  #isStopped(): boolean {
    return this.#phase === 'stopped';
  }

  #checkAfter(delayMs: Millis): void {
    this.#timer = this.#deps.clock.after(delayMs, () => {
      this.#timer = null;
      void this.#check();
    });
  }

  /** Returns the names of the links that are up. */
  #plan(): ReadonlySet<string> {
    const { selfId, ipOf } = this.#deps;
    const state = this.#deps.state();
    const self = memberById(state, selfId);
    if (
      self === undefined ||
      self.joinsAs === 'witness' ||
      gatewaySlots(state.spec.pools).size === 0
    ) {
      [this.#routes, this.#inputs] = [[], null];
      return new Set();
    }
    const places = this.#deps.places();
    const inputs = [state.spec, state.services?.allocations, places];
    if (inputs.some((it, at) => it !== this.#inputs?.[at]))
      this.#routes = gatewayRoutes(state, places, ipOf(hostOf(self.address)));
    this.#inputs = inputs;
    return new Set(places.links.filter(({ up }) => up).map(({ name }) => name));
  }

  #resolve(upLinks: ReadonlySet<string>): void {
    const counts = new Map<string, number>();
    for (const route of this.#routes) {
      const key = keyOf(route);
      if (counts.has(key) || !upLinks.has(route.interface)) continue;
      const answers = this.#deps.kernel.answers(route);
      const before = this.#failedResolutions.get(key) ?? 0;
      counts.set(key, answers === true ? 0 : before + Number(answers === false));
    }
    this.#failedResolutions = counts;
  }
}

const keyOf = ({ gateway, index }: GatewayRoute): string => `${gateway}%${index}`;

const failureText = (reason: string): string =>
  `replies may not take their pool's gateway: ${reason}`;

function silenceText({ pool, gateway, family, interface: link }: GatewayRoute): string {
  return (
    `gateway ${gateway} does not answer ${family === 4 ? 'ARP' : 'NDP'} on ${link}, ` +
    `so routed clients of pool ${pool} get no reply from this host`
  );
}
