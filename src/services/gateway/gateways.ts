/**
 * A pool can name a gateway, through which the replies from its VIPs must leave. This file installs
 * the routing rules for that. Every member that has the pool's interface gets them, because with
 * spreading and connection handover, other members than the holder send replies too. A network
 * manager or a firewall may remove the rules at any time, so they are checked twice a second.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostOf } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import { rankSubject } from '../../cluster/route-rank.ts';
import { gatewaySlots, MAX_SLOTS } from '../../cluster/spec/pool-gateway.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { ReturnPathProblem } from '../../cluster/status/document.ts';
import type { PoolRank } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import type { GatewayKernel, GatewayRoute, RouteFacts } from '../../vip/gateway.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';
import { CONFIRM_EVERY_MS, isSilent, type Liveness, observe, rankOf } from './liveness.ts';
import { gatewayRoutes } from './plan.ts';
import {
  failureText,
  type GatewayAlarm,
  type GatewayProblem,
  markClash,
  missingSubnet,
  silence,
  wrongAddress,
} from './problems.ts';

const CHECK_MS: Millis = 500;
const RETRY_MS: Millis = 5_000;
const MAX_ALARMS = 5;

export interface GatewaysDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly kernel: GatewayKernel;
  readonly state: () => ClusterState;
  readonly places: () => Pick<PoolInterfaces, 'place' | 'links'>;
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf: (host: string) => string | null;
}

export class Gateways {
  readonly #deps: GatewaysDeps;
  #routes: readonly GatewayRoute[] = [];
  /** What the routes were derived from. Null before the first check. */
  #inputs: readonly unknown[] | null = null;
  /** Whether each gateway answers this host, by gateway address and interface index. */
  #liveness: ReadonlyMap<string, Liveness> = new Map();
  #confirmAt: Millis = 0;
  #facts: readonly RouteFacts[] = [];
  /** The routes whose links were up at the last check. */
  #usable: readonly GatewayRoute[] = [];
  /** Whether the host has changed during the check that is running. */
  #hasMissedChange = false;
  #failure: string | null = null;
  #timer: Timer | null = null;
  #phase: 'new' | 'waiting' | 'applying' | 'stopped' = 'new';

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
  }

  /**
   * Call only once the replicated state is current, because this removes the rules for any gateway
   * that the state lacks.
   */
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

  /**
   * Call after a change of this host's links or addresses. Linux deletes the routes of a link that
   * goes down. When the link is back, this host may hold a VIP on it at once. If the route through
   * the gateway were still missing then, a pod's UDP flow would take the default route, and keep
   * the node's address as its source for good. So such a route does not wait for the next check.
   */
  hostChanged(): void {
    if (this.#phase === 'applying') this.#hasMissedChange = true;
    if (this.#phase !== 'waiting' || this.#timer === null) return;
    if (sameData(this.#routesOn(this.#plan()), this.#usable)) return;
    this.#timer.cancel();
    this.#timer = null;
    void this.#check(true);
  }

  /**
   * Stops checking, but leaves the rules installed. This host can go on serving open connections
   * while its agent is stopped, and their replies still need the rules.
   */
  stop(): void {
    this.#phase = 'stopped';
    this.#timer?.cancel();
    this.#deps.kernel.close();
  }

  /**
   * Tells the leader for which pools this host is a worse choice of holder, because their gateway
   * does not answer it reliably. Pools without such a problem are left out.
   */
  ranks(): readonly PoolRank[] {
    return this.#routes.flatMap((route) => {
      const rank = rankOf(this.#liveness.get(keyOf(route)));
      return rank.asSuccessor > 0
        ? { subject: rankSubject(route.pool, route.gateway), ...rank }
        : [];
    });
  }

  alarms(): readonly GatewayAlarm[] {
    const alarms = this.#problems()
      .slice(0, MAX_ALARMS)
      .map(({ route, ...alarm }) => ({ ...alarm, subject: `${route.gateway} of ${route.pool}` }));
    if (this.#failure === null) return alarms;
    return [{ code: 'service-gateway-failing', message: failureText(this.#failure) }, ...alarms];
  }

  /** The problems that {@link alarms} reports, listed by pool for `service check` and `doctor`. */
  problems(): readonly ReturnPathProblem[] {
    const failure = this.#failure;
    const failed = this.#routes.flatMap((route): GatewayProblem[] => {
      if (failure === null) return [];
      const [message, remedy] = [failureText(failure), "see the agent's log"];
      return [{ route, code: 'service-gateway-failing', message, remedy }];
    });
    return [...failed, ...this.#problems()].map(({ route, code, message, remedy }) => ({
      pool: route.pool,
      family: route.family,
      interface: route.interface,
      message,
      isFault: code !== 'service-gateway-setting',
      hint: remedy ?? "check the pool's `gateway`, and the VLAN of the switch port",
    }));
  }

  /** Lists the problems, with real faults before those that are only advice. */
  #problems(): readonly GatewayProblem[] {
    if (this.#routes.length === 0) return [];
    const { state, places, ipOf } = this.#deps;
    const members = [
      ...state().members.flatMap(({ address }) => ipOf(hostOf(address)) ?? []),
      ...places().links.flatMap(({ addresses }) => addresses.map(({ address }) => address)),
    ];
    return [
      ...this.#routes.filter((route) => isSilent(this.#liveness.get(keyOf(route)))).map(silence),
      ...this.#facts.flatMap(markClash),
      ...this.#routes.flatMap((route) => wrongAddress(route, members)),
      ...this.#facts.flatMap(missingSubnet),
    ];
  }

  /** @param isEarly whether a change of the host has brought this check forward */
  async #check(isEarly = false): Promise<void> {
    const { kernel, log, state } = this.#deps;
    this.#phase = 'applying';
    this.#hasMissedChange = false;
    let failure: string | null = null;
    try {
      const links = this.#plan();
      this.#usable = this.#routesOn(links);
      const facts = await kernel.apply(this.#routes);
      if (this.#isStopped()) return;
      this.#facts = facts.filter(({ route }) => links.has(route.interface));
      this.#resolve(links);
    } catch (error) {
      if (this.#isStopped()) return;
      // A network manager may enable IPv6 on a link only just after the link is up. Until then,
      // Linux refuses IPv6 routes. A failure would delay those routes by RETRY_MS, so it counts
      // only if the next check fails too.
      if (isEarly) return this.#wait(CHECK_MS);
      failure = describeError(error);
      [this.#facts, this.#liveness] = [[], new Map()];
    }
    const { pools = [] } = state().spec;
    const count = pools.filter(({ gateway }) => gateway).length;
    if (count > gatewaySlots(pools).size) failure ??= `at most ${MAX_SLOTS} pools can have one`;
    if (failure !== null && this.#failure === null)
      log.warn('services.gateway-failed', { reason: failure });
    // Report a failure only if some pool has a gateway. Without one, no rules are needed, so it
    // does not matter if this host lacks support for nftables or routing rules.
    this.#failure = count > 0 ? failure : null;
    if (this.#failure !== null) this.#wait(RETRY_MS);
    else this.#wait(count + this.#routes.length > 0 ? CHECK_MS : null);
  }

  /** Ends a check. Without a delay, only a change of the state starts the next one. */
  #wait(delayMs: Millis | null): void {
    this.#phase = 'waiting';
    if (delayMs !== null) this.#checkAfter(delayMs);
    if (this.#hasMissedChange) this.hostChanged();
  }

  #routesOn(links: ReadonlySet<string>): readonly GatewayRoute[] {
    return this.#routes.filter((route) => links.has(route.interface));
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
    const { clock, kernel } = this.#deps;
    const now = clock.now();
    const confirms = now >= this.#confirmAt;
    if (confirms) this.#confirmAt = now + CONFIRM_EVERY_MS;
    const liveness = new Map<string, Liveness>();
    for (const route of this.#routes) {
      const key = keyOf(route);
      if (liveness.has(key) || !upLinks.has(route.interface)) continue;
      liveness.set(key, observe(this.#liveness.get(key), kernel.answers(route, confirms), now));
    }
    this.#liveness = liveness;
  }
}

const keyOf = ({ gateway, index }: GatewayRoute): string => `${gateway}%${index}`;
