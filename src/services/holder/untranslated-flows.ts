/**
 * Deletes the conntrack entries of clients that reached a VIP before kube-proxy's rule did.
 *
 * Suppose that a syslog sender keeps one source port, and goes on sending while its Service is
 * created. n1 answers for the VIP a moment before kube-proxy on n1 has written the Service's rule.
 * NAT is decided by a flow's first packet, so the flow gets a conntrack entry without DNAT. Each
 * later datagram keeps that entry alive, and none ever reaches a pod. A TCP client's SYNs fare the
 * same way.
 *
 * So n1 *sweeps*: it deletes the unanswered, untranslated entries for the Service's ports. The
 * client's next packet then meets the rule. n1 cannot see when the rule is written, so it sweeps
 * several times, with a pause that doubles. A sweep that finds an entry starts the series again,
 * because the rule may still be missing.
 *
 * Only kube-proxy is known to translate every flow of a Service in conntrack. With another service
 * proxy, an untranslated entry may belong to a flow that works, so nothing is deleted.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import type { Allocation, ServicePort } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import { allocationAt, vipsWithServices } from '../../cluster/state/vip-services.ts';
import type { NodeId } from '../../raft/types.ts';
import type { VipTransition } from '../../vip/ports.ts';

const FIRST_PAUSE_MS: Millis = 1_000;
/**
 * The pauses of a series add up to 31 s. A client that sends less often than that needs no help,
 * because an unanswered UDP entry expires after 30 s.
 */
const LAST_PAUSE_MS: Millis = 16_000;

export interface UntranslatedFlowsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  /** Whether this host's service proxy is known to be kube-proxy. */
  readonly usesConntrack: () => boolean;
  /**
   * Deletes the unanswered entries without DNAT for these ports of these VIPs, and returns how
   * many of them suggest that a rule is missing. Absent in simulations.
   */
  readonly endUntranslated?: (
    ports: ReadonlyMap<string, readonly ServicePort[]>,
  ) => Promise<number>;
}

/**
 * All VIPs share one series of sweeps, because one listing of conntrack serves them all.
 *
 * Invariant: until {@link stop}, either a timer is set or a sweep is running while `#watched` has a
 * VIP, and never both.
 */
export class UntranslatedFlows {
  readonly #deps: UntranslatedFlowsDeps;
  #state: ClusterState = emptyState;
  /** The VIPs that this host holds, including control-plane VIPs, which Services may share. */
  readonly #held = new Set<string>();
  /** The VIPs that the present series sweeps. Emptied when the series ends. */
  readonly #watched = new Set<string>();
  /** The pause before the next sweep. */
  #pauseMs: Millis = FIRST_PAUSE_MS;
  #timer: Timer | null = null;
  #isSweeping = false;
  #isStopped = false;

  constructor(deps: UntranslatedFlowsDeps) {
    this.#deps = deps;
  }

  /** Call when this host starts or stops holding a VIP. */
  noteTransition({ address, held }: Pick<VipTransition, 'address' | 'held'>): void {
    if (held) this.#held.add(address);
    else this.#held.delete(address);
    if (held && allocationAt(this.#state, address) !== undefined) this.#watch(address);
  }

  /**
   * Call after each change of the cluster state. Starts a series if a VIP whose traffic reaches
   * this host has a new Service or port, or if a VIP's traffic begins to be spread to this host.
   */
  follow(state: ClusterState): void {
    const before = this.#state;
    this.#state = state;
    const hasSameServices =
      state.services?.allocations === before.services?.allocations &&
      state.services?.findings?.vipServices === before.services?.findings?.vipServices;
    if (hasSameServices) return;
    for (const vip of [
      ...(state.services?.allocations.values() ?? []),
      ...vipsWithServices(state),
    ]) {
      if (!this.#getsTraffic(vip)) continue;
      const old = allocationAt(before, vip.address);
      if (old === vip) continue;
      const isKnown =
        old !== undefined && this.#getsTraffic(old) && sameData(old.services, vip.services);
      if (!isKnown) this.#watch(vip.address);
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #getsTraffic({ address, spread }: Allocation): boolean {
    const isSpreadHere = spread?.nodes.some(({ id }) => id === this.#deps.selfId) === true;
    return isSpreadHere || this.#held.has(address);
  }

  #watch(address: string): void {
    if (this.#deps.endUntranslated === undefined) return;
    this.#watched.add(address);
    // Leave the timer alone if its sweep is near, or a stream of changes would postpone it forever.
    if (this.#timer !== null && this.#pauseMs === FIRST_PAUSE_MS) return;
    this.#pauseMs = FIRST_PAUSE_MS;
    if (!this.#isSweeping) this.#schedule();
  }

  #schedule(): void {
    this.#timer?.cancel();
    if (this.#isStopped) return;
    this.#timer = this.#deps.clock.after(this.#pauseMs, () => void this.#sweep());
  }

  async #sweep(): Promise<void> {
    this.#timer = null;
    this.#pauseMs *= 2;
    this.#isSweeping = true;
    if ((await this.#endEntries()) > 0) this.#pauseMs = FIRST_PAUSE_MS;
    this.#isSweeping = false;
    if (this.#pauseMs <= LAST_PAUSE_MS) this.#schedule();
    else this.#watched.clear();
  }

  /** Returns the result of `endUntranslated`, or 0 if there is nothing to sweep. */
  async #endEntries(): Promise<number> {
    const { log, usesConntrack, endUntranslated } = this.#deps;
    const ports = new Map<string, readonly ServicePort[]>();
    for (const address of this.#watched) {
      const services = allocationAt(this.#state, address)?.services;
      if (services === undefined) this.#watched.delete(address);
      else
        ports.set(
          address,
          services.flatMap((service) => service.ports),
        );
    }
    if (ports.size === 0 || endUntranslated === undefined || !usesConntrack()) return 0;
    try {
      const entries = await endUntranslated(ports);
      if (entries > 0) log.debug('services.untranslated-ended', { entries });
      return entries;
    } catch (error) {
      log.warn('services.conntrack-failed', { reason: describeError(error) });
      return 0;
    }
  }
}
