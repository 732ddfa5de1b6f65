/** Paces the moves that the leader makes by itself, for one term. Pure: times are arguments. */
import type { Millis, NodeId } from '../../raft/types.ts';
import { isRecent } from '../state/former-owners.ts';
import { type ProbeFailure, tenantOf } from '../state/probes.ts';
import type { ServiceState } from '../state/services.ts';
import type { Host } from './host.ts';
import { automaticMoves } from './rebalancing.ts';

export const REBALANCE_EVERY_MS: Millis = 5_000;

export class AutoRebalance {
  /** By address, where the VIPs of the last round are going. */
  targets: ReadonlyMap<string, NodeId> = new Map();
  #proposed: ReadonlyMap<string, NodeId> = new Map();
  #nextRoundAt: Millis = 0;
  #isWaiting = false;
  /** The current probe failures, and the ARP failures that have expired without a new test. */
  #failures: readonly ProbeFailure[] = [];

  /** Whether a round is needed although nothing else has changed. */
  isDue(now: Millis): boolean {
    return this.#isWaiting && now >= this.#nextRoundAt;
  }

  /**
   * The VIPs to revoke now. Two rounds in a row must want a move, so that the target's service
   * proxy has had time to confirm a new Service or endpoint.
   *
   * @param hosts null while placement has other steps to take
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
    // The end of a handover may allow a move.
    const formers = [...(services.formerOwners?.values() ?? [])].flat();
    this.#isWaiting = moves.length > 0 || formers.some((it) => isRecent(it, nowWallMs));
    return [...this.targets.keys()];
  }

  /** Only a holder answers ARP, so moving VIPs back on expiry would interrupt them each time. */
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

/** The probe only samples VIPs, so a member that fails for one gets no other of that namespace. */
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
