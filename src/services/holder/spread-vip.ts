/**
 * The plan of one spread VIP, which says to which nodes the kernel hashes its new connections.
 * cluster/state/spread.ts decides which nodes may get any. This file narrows that choice by what
 * only this host has seen, and writes the result to the kernel.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { spreadNodes } from '../../cluster/state/spread.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import { hostIdOf } from '../../cluster/state/succession.ts';
import type { NodeId } from '../../raft/types.ts';
import type { SpreadTable } from '../../vip/responder.ts';
import { RouteEpoch } from './route-epoch.ts';
import type { SlotTables } from './spread-slots.ts';

/**
 * A node that has just got its first pod of a Service gets no connections for this long. Its
 * kube-proxy may learn of the pod a second later than Holdfast does, and would drop them.
 */
const WARM_UP_MS: Millis = 2_000;

interface SpreadVipDeps {
  readonly table: SpreadTable;
  readonly clock: Clock;
  readonly selfId: NodeId;
}

/** What a plan is made from, apart from the VIP's allocation. */
interface Facts {
  readonly state: ClusterState;
  readonly slots: SlotTables;
  readonly isSilent: (id: NodeId) => boolean;
  readonly macOf: (id: NodeId) => string;
  /** The members whose pods may be dead although their host still answers, as during a shutdown. */
  readonly avoidedIds: readonly NodeId[];
  readonly hungIds: readonly NodeId[];
}

/**
 * Invariant: a plan always names at least one node for new connections. If no node with a pod is
 * usable, the plan names this host.
 */
export class SpreadVip {
  readonly address: string;
  readonly startedAt: Millis;
  readonly routes = new RouteEpoch();
  /**
   * Whether the responder has been told of the connections to the VIP that this host already had
   * when spreading began. It needs them in order to keep their packets during a search. They are
   * copied from conntrack once, while the field goes from `unknown` through `loading` to `known`.
   */
  existing: 'unknown' | 'loading' | 'known' = 'unknown';
  /** Whether the plan sends connections to any other host. */
  hasOtherNodes = false;
  readonly #deps: SpreadVipDeps;
  /** For each host with a pod, the time from which it may get connections; see `WARM_UP_MS`. */
  #warmAt: ReadonlyMap<NodeId, Millis>;
  /** The plan as last written to the kernel, in JSON, to detect a change. Empty at first. */
  #written = '';

  constructor(deps: SpreadVipDeps, { address, spread }: Allocation, state: ClusterState) {
    this.#deps = deps;
    this.address = address;
    this.startedAt = deps.clock.now();
    this.#warmAt = new Map(spread?.nodes.map(({ id }) => [hostOf(state, id), 0]));
  }

  hasPlan(): boolean {
    return this.#written !== '';
  }

  /** Writes the plan if it has changed. Returns when the next node will have warmed up. */
  plan(vip: Allocation, { state, slots, isSilent, macOf, avoidedIds, hungIds }: Facts): Millis {
    const { clock, selfId, table } = this.#deps;
    const now = clock.now();
    const all = spreadNodes(state, vip, isSilent, selfId);
    const hosts = all.map(({ id }) => hostOf(state, id));
    this.#warmAt = new Map(hosts.map((id) => [id, this.#warmAt.get(id) ?? now + WARM_UP_MS]));
    const usable = all.filter(({ reason }) => reason === '');
    const live = usable.filter(({ id }) => !avoidedIds.includes(id));
    // If only a host's agent hangs, its pods serve, so that host is better than an avoided one.
    const running = live.filter(({ id }) => !hungIds.includes(id));
    const warm = running.filter(({ id }) => (this.#warmAt.get(hostOf(state, id)) ?? 0) <= now);
    const nodes = [warm, running, live, usable].find((it) => it.length > 0) ?? [
      { id: selfId, endpoints: 1 },
    ];
    const plan = {
      epoch: this.routes.at(state.services?.assignments.get(vip.address)?.index ?? 0),
      hasAffinity: vip.spread?.hasAffinity === true,
      macs: nodes.map(({ id }) => macOf(id)),
    };
    const text = JSON.stringify([plan, nodes.map(({ endpoints }) => endpoints)]);
    if (text !== this.#written) {
      const byHost = nodes.map((node) => ({ ...node, id: hostOf(state, node.id) }));
      table.setPlan(vip.address, { ...plan, slots: slots.of(byHost) });
      this.#written = text;
      this.hasOtherNodes = nodes.some(({ id }) => id !== selfId);
    }
    return Math.min(...[...this.#warmAt.values()].filter((at) => at > now));
  }
}

/**
 * The ID that decides which new connections are hashed to a member. It is the first member ID
 * that the member's host had, so that the hash selects the same host after the ID has changed.
 *
 * That matters when a speaker is promoted to a voter, which changes its ID and restarts its
 * agent. A host without an agent keeps every packet that a search sends it. So if several hosts
 * have no agent, a search cannot tell which of them has a connection, and the connection survives
 * only if its hash still selects the right host.
 */
function hostOf(state: ClusterState, id: NodeId): NodeId {
  return hostIdOf(memberById(state, id) ?? { id });
}
