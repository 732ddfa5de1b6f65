/**
 * Finds the handovers that only do harm, so that the leader can end them.
 *
 * After a VIP has moved from n1 to n2, n2 forwards to n1 the packets of every connection that n2
 * does not know. This is a *handover*, and the log has a *record* of n1 as a former owner. After
 * several moves, the packets pass through several such hosts, which form a *ring*.
 *
 * Suppose that the Service is `Local`, and that n1 has rebooted or has no pod any more. kube-proxy
 * on n1 then drops those packets, so their clients hang instead of being reset. When n1 finds no
 * connection to the VIP in conntrack, it reports the handover as *unused*.
 *
 * A half-closed connection counts as open. In conntrack, an unclosed socket to a pod that has ended
 * looks the same as a client that is still sending to a terminating pod.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { type FormerOwner, isRecent } from '../../cluster/state/former-owners.ts';
import { noServices, type ServiceState } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { HandoverTable } from '../../vip/responder.ts';
import { ROUTER_LAG_MS } from './ring.ts';

/** The longest time between two checks of conntrack. */
const MAX_PAUSE_MS: Millis = 60_000;

/** A VIP whose handover to this host may be unused. */
interface Candidate {
  readonly record: FormerOwner;
  /** When this host first saw the record. */
  readonly since: Millis;
  /** The result of the last check; false before the first. */
  isUnused: boolean;
}

export class UnusedHandovers {
  readonly #clock: Clock;
  readonly #selfId: NodeId;
  /**
   * The VIPs that this agent has held since it started. If this host is a former owner of a VIP
   * that is not in this set, it held that VIP before the agent started. The host may then have
   * rebooted since, and lost the VIP's connections.
   */
  readonly #held = new Set<string>();
  #services: ServiceState = noServices;
  /** By address. Rebuilt for each new state; a VIP also leaves when this host holds it again. */
  #candidates = new Map<string, Candidate>();
  /** When conntrack is checked next. Set by each check, and brought forward by a new candidate. */
  #checkAt: Millis = 0;

  constructor(clock: Clock, selfId: NodeId) {
    this.#clock = clock;
    this.#selfId = selfId;
  }

  /** Call when this host begins to answer for a VIP. */
  noteHeld(address: string): void {
    this.#held.add(address);
    this.#candidates.delete(address);
  }

  /**
   * Returns the VIPs whose handover was unused at the last check. Starts the next check in the
   * background when it is due.
   */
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
      // Only the ring's last host may report its handover as unused. An earlier host also forwards
      // to those behind it, and might stop doing so before the holder has learned to skip it.
      const record = owners.findLast(
        (it) => it.id !== owner && isRecent(it, this.#clock.wallNow()),
      );
      if (record?.id !== this.#selfId || !this.#mayDrop(address)) continue;
      const known = before.get(address);
      const isKnown = known?.record === record;
      this.#candidates.set(address, isKnown ? known : { record, since, isUnused: false });
      if (!isKnown) this.#checkAt = Math.min(this.#checkAt, since + ROUTER_LAG_MS);
    }
  }

  /**
   * Whether kube-proxy on this host may be dropping the packets that are forwarded here. That needs
   * a `Local` VIP that another member now holds, and either no pod here or a possible reboot.
   */
  #mayDrop(address: string): boolean {
    const { localMembers, spread, egress } = this.#services.allocations.get(address) ?? {};
    const assignment = this.#services.assignments.get(address);
    const hasMoved = assignment?.revoked === false && assignment.owner !== this.#selfId;
    // A spread VIP has no handover to end. With egress, pods make outgoing connections from the
    // VIP. Those may still need the handover, but the conntrack check would miss them, because it
    // looks only for connections to the VIP.
    if (!hasMoved || !localMembers || spread || egress) return false;
    return !localMembers.includes(this.#selfId) || !this.#held.has(address);
  }

  /**
   * Checks whether conntrack has a connection to each candidate VIP. A check lists the whole
   * conntrack table, so the checks become rarer with time. The next pause equals the age of the
   * newest candidate: a check at the age of 5 s is followed by checks at 10 s and 20 s, with pauses
   * of at most a minute.
   */
  #check(table: Pick<HandoverTable, 'hasConnections'>): void {
    const now = this.#clock.now();
    let pauseMs = MAX_PAUSE_MS;
    for (const [address, candidate] of this.#candidates) {
      const ageMs = now - candidate.since;
      if (!isRecent(candidate.record, this.#clock.wallNow())) this.#candidates.delete(address);
      pauseMs = Math.min(pauseMs, ageMs < ROUTER_LAG_MS ? ROUTER_LAG_MS - ageMs : ageMs);
      // Do not check a VIP that has only just moved. A router that has not learned of the move may
      // still send new connections here, and those will need the handover.
      if (ageMs < ROUTER_LAG_MS) continue;
      void table.hasConnections(address).then(
        (isOpen) => {
          candidate.isUnused = !isOpen;
        },
        // If conntrack cannot be read, nothing is reported, and the handover ends after its usual
        // hour.
        () => undefined,
      );
    }
    this.#checkAt = now + pauseMs;
  }
}
