/**
 * Decides when the leader makes the optional moves that rebalancing.ts finds. Pure: times are
 * arguments. The leader creates one instance for each term.
 *
 * The leader searches for moves in *rounds*, which are at least 5 s apart. Suppose that one round
 * wants to move a VIP from n1 to n2. Nothing happens yet. If the next round wants the same move,
 * the VIP is revoked from n1, and placement then assigns it to n2.
 *
 * No VIP is moved to a member that has failed the *Service probe*, in which other members test a
 * VIP as a client would, by SYN and by ARP.
 *
 * To *revoke* a VIP is to take it from its holder. *Placement* (placement.ts) makes the necessary
 * moves, and finds a new holder for every revoked VIP.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import { isRecent } from '../state/former-owners.ts';
import { type ProbeFailure, tenantOf } from '../state/probes.ts';
import type { ServiceState } from '../state/services.ts';
import type { Host } from './host.ts';
import { automaticMoves } from './rebalancing.ts';

export const REBALANCE_EVERY_MS: Millis = 5_000;

export class AutoRebalance {
  /** By address, the destination of each VIP that the last round revoked. Placement reads this. */
  targets: ReadonlyMap<string, NodeId> = new Map();
  /** By address, the destination of every move that the last round wanted. */
  #proposed: ReadonlyMap<string, NodeId> = new Map();
  #nextRoundAt: Millis = 0;
  /**
   * Whether another round is needed. Set by each call of {@link round}, and cleared by a round that
   * finds no move and expects none.
   */
  #isWaiting = false;
  /** The failures of the Service probe that rebalancing respects; see {@link #noteFailures}. */
  #failures: readonly ProbeFailure[] = [];

  /** Whether the leader should call {@link round} now, although the cluster has not changed. */
  isDue(now: Millis): boolean {
    return this.#isWaiting && now >= this.#nextRoundAt;
  }

  /**
   * Returns the VIPs to revoke now. Two rounds in a row must want the same move. The pause gives
   * the destination time to report that its kube-proxy does not know a new Service or pod yet.
   *
   * @param hosts the live members; null while necessary moves are under way, which come first
   */
  round(
    services: ServiceState,
    hosts: ReadonlyMap<NodeId, Host> | null,
    now: Millis,
    nowWallMs: number,
  ): readonly string[] {
    this.#isWaiting = true;
    this.#noteFailures(services);
    if (now < this.#nextRoundAt) return [];
    this.#nextRoundAt = now + REBALANCE_EVERY_MS;
    if (hosts === null) return [];
    const moves = automaticMoves(services, this.#withRefusals(services, hosts), nowWallMs).map(
      ({ address, to }) => [address, to] as const,
    );
    this.targets = new Map(moves.filter(([address, to]) => this.#proposed.get(address) === to));
    this.#proposed = new Map(moves);
    // After a move, a VIP's previous holders serve its old connections for a limited time, and that
    // can rule out another move of the VIP. No event marks the end of that time, so the rounds must
    // go on while any VIP has such a previous holder.
    const formers = [...(services.formerOwners?.values() ?? [])].flat();
    this.#isWaiting = moves.length > 0 || formers.some((it) => isRecent(it, nowWallMs));
    return [...this.targets.keys()];
  }

  /**
   * Remembers that a member has failed the probe's ARP test, even after the cluster state has
   * dropped that failure as too old. Only a holder answers ARP, so once the member has lost its
   * VIPs, the probe cannot test whether it has recovered. If rebalancing moved VIPs back each time
   * the failure was dropped, they could be interrupted again and again. The failure is forgotten
   * when placement, for another reason, gives the member a VIP of the same pool and IP family.
   */
  #noteFailures(services: ServiceState): void {
    const current = services.probes?.failures ?? [];
    const untested = this.#failures.filter(
      (old) =>
        old.kind === 'arp' &&
        !current.some(
          (it) =>
            it.kind === 'arp' &&
            it.id === old.id &&
            it.pool === old.pool &&
            it.isIpv6 === old.isIpv6,
        ) &&
        !holdsVipOfGroup(services, old),
    );
    this.#failures = [...current, ...untested];
  }

  /** Returns the members as if each refused the VIPs that its probe failures cast doubt on. */
  #withRefusals(
    services: ServiceState,
    hosts: ReadonlyMap<NodeId, Host>,
  ): ReadonlyMap<NodeId, Host> {
    const result = new Map(hosts);
    for (const failure of this.#failures) {
      const host = result.get(failure.id);
      if (host === undefined) continue;
      const refuses = new Set([...host.refuses, ...doubtfulOf(services, failure)]);
      result.set(failure.id, { ...host, refuses });
    }
    return result;
  }
}

/**
 * The addresses, or the whole pool, that a member should not be given after this failure. The probe
 * tests only a sample of the VIPs, so a failure for one VIP counts for all VIPs of the same pool
 * and Kubernetes namespace. The failure counts for the whole pool if the probe has not limited it
 * to single VIPs (`isGeneral`), or if one of the failed VIPs is no longer allocated.
 */
function doubtfulOf(
  { allocations }: ServiceState,
  { pool, addresses, isGeneral }: ProbeFailure,
): readonly string[] {
  if (isGeneral || !addresses.every((address) => allocations.has(address))) return [pool];
  const tenants = new Set(addresses.map((address) => tenantOf(allocations.get(address))));
  return [...allocations.values()]
    .filter((vip) => vip.pool === pool && tenants.has(tenantOf(vip)))
    .map(({ address }) => address);
}

/** Whether the failed member has a VIP of that pool and IP family again, and so can be tested. */
function holdsVipOfGroup(
  { allocations, assignments }: ServiceState,
  { id, pool, isIpv6 }: ProbeFailure,
): boolean {
  return [...assignments].some(
    ([address, { owner, revoked }]) =>
      owner === id &&
      !revoked &&
      allocations.get(address)?.pool === pool &&
      address.includes(':') === isIpv6,
  );
}
