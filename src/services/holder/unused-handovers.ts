/**
 * Finds the `Local` VIPs whose packets other members still pass to this host, although it has none
 * of their connections. Without a pod, kube-proxy drops those packets, so their clients would hang
 * instead of being reset. The leader ends these handovers.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import { type FormerOwner, isRecent } from '../../cluster/state/former-owners.ts';
import { noServices, type ServiceState } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { HandoverTable } from '../../vip/responder.ts';

const MAX_PAUSE_MS: Millis = 60_000;

interface Candidate {
  readonly record: FormerOwner;
  readonly since: Millis;
  isUnused: boolean;
}

export class UnusedHandovers {
  readonly #clock: Clock;
  readonly #selfId: NodeId;
  /** Since this agent started. The others were held before what may have been a reboot. */
  readonly #held = new Set<string>();
  #services: ServiceState = noServices;
  #candidates = new Map<string, Candidate>();
  #checkAt: Millis = 0;

  constructor(clock: Clock, selfId: NodeId) {
    this.#clock = clock;
    this.#selfId = selfId;
  }

  noteHeld(address: string): void {
    this.#held.add(address);
    this.#candidates.delete(address);
  }

  /** Returns what the last check found, and starts the next one when it is due. */
  poll(
    { services = noServices }: ClusterState,
    table: Pick<HandoverTable, 'hasConnections'>,
  ): readonly string[] {
    if (services !== this.#services) this.#follow(services);
    if (this.#candidates.size === 0) return [];
    if (this.#clock.now() >= this.#checkAt) this.#check(table);
    return [...this.#candidates].flatMap(([address, { isUnused }]) => (isUnused ? address : []));
  }

  #follow(services: ServiceState): void {
    const before = this.#candidates;
    const since = this.#clock.now();
    this.#services = services;
    this.#candidates = new Map();
    for (const address of this.#held) {
      if (!services.allocations.has(address)) this.#held.delete(address);
    }
    for (const [address, owners] of services.formerOwners ?? []) {
      const owner = services.assignments.get(address)?.owner;
      // The others pass packets on, and must not stop before the hosts ahead of them skip them.
      const record = owners.findLast(
        (it) => it.id !== owner && isRecent(it, this.#clock.wallNow()),
      );
      if (record?.id !== this.#selfId || !this.#mayDrop(address)) continue;
      const known = before.get(address);
      const isKnown = known?.record === record;
      this.#candidates.set(address, isKnown ? known : { record, since, isUnused: false });
      if (!isKnown) this.#checkAt = Math.min(this.#checkAt, since + SILENCE_GRACE_MS);
    }
  }

  #mayDrop(address: string): boolean {
    const { localMembers, spread, egress } = this.#services.allocations.get(address) ?? {};
    const assignment = this.#services.assignments.get(address);
    const hasMoved = assignment?.revoked === false && assignment.owner !== this.#selfId;
    // A spread VIP has no ring, and the check does not see the connections of egress.
    if (!hasMoved || !localMembers || spread || egress) return false;
    return !localMembers.includes(this.#selfId) || !this.#held.has(address);
  }

  /** The pauses double, because each check lists the conntrack table. */
  #check(table: Pick<HandoverTable, 'hasConnections'>): void {
    const now = this.#clock.now();
    let pauseMs = MAX_PAUSE_MS;
    for (const [address, candidate] of this.#candidates) {
      const ageMs = now - candidate.since;
      if (!isRecent(candidate.record, this.#clock.wallNow())) this.#candidates.delete(address);
      pauseMs = Math.min(pauseMs, ageMs < SILENCE_GRACE_MS ? SILENCE_GRACE_MS - ageMs : ageMs);
      // A router that learns of the move late still sends new connections here.
      if (ageMs < SILENCE_GRACE_MS) continue;
      void table.hasConnections(address).then(
        (isOpen) => {
          candidate.isUnused = !isOpen;
        },
        // Without a conntrack table, the handover ends on time.
        () => undefined,
      );
    }
    this.#checkAt = now + pauseMs;
  }
}
