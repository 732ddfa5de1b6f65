/** Divides the Service VIPs into the groups that are probed together. Pure. */
import type { Host } from '../../cluster/grants/host.ts';
import { rankSubject } from '../../cluster/route-rank.ts';
import type { Probe } from '../../cluster/service-probes.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { pathBetween } from '../../cluster/state/link-test.ts';
import type { ProbeGroup } from '../../cluster/state/probes.ts';
import { type Allocation, noServices } from '../../cluster/state/services.ts';
import { type StatesOf, treatment } from '../../cluster/state/serving.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { Index, NodeId } from '../../raft/types.ts';

/** What the leader knows at one moment. */
export interface Snapshot {
  readonly state: ClusterState;
  readonly selfId: NodeId;
  /** The live members. */
  readonly hosts: ReadonlyMap<NodeId, Host>;
  /** The members' states, according to `hosts`. */
  readonly statesOf: StatesOf;
  /** Whether the member's host does not answer on the link of this spread VIP. */
  readonly isSilent: (address: string, id: NodeId) => boolean;
}

export interface ProbedVip extends Allocation {
  /** Null while the VIP moves or has no holder. */
  readonly holder: NodeId | null;
  readonly assignedAt: Index;
  /** Its first TCP port, or 0. */
  readonly port: number;
}

export interface Group extends ProbeGroup {
  readonly usesArp: boolean;
  /** The group's VIPs by address, the most recently assigned one first. */
  readonly vips: ReadonlyMap<string, ProbedVip>;
}

export function groupsOf({
  spec,
  services = noServices,
}: ClusterState): ReadonlyMap<string, Group> {
  const vips = [...services.allocations.values()]
    .map((vip): ProbedVip => {
      const assignment = services.assignments.get(vip.address);
      const holder = assignment?.revoked === false ? assignment.owner : null;
      return { ...vip, holder, assignedAt: assignment?.index ?? 0, port: tcpPortsOf(vip)[0] ?? 0 };
    })
    .sort((a, b) => b.assignedAt - a.assignedAt);
  const groups = new Map<string, Group>();
  for (const [key, all] of Map.groupBy(vips, ({ pool, address }) => rankSubject(pool, address))) {
    const pool = spec.pools?.find(({ name }) => name === all[0]?.pool);
    if (pool === undefined || !isProbed(pool)) continue;
    groups.set(key, {
      pool: pool.name,
      isIpv6: all[0]?.address.includes(':') === true,
      usesArp: usesArp(pool),
      vips: new Map(all.map((vip) => [vip.address, vip])),
    });
  }
  return groups;
}

/**
 * Whether the pool's VIPs are probed. A pool that is shared with another cluster never is, because
 * that cluster may be the one that serves its addresses.
 */
export function isProbed({ probe, shared }: PoolSpec): boolean {
  return probe !== false && shared === undefined;
}

export function usesArp({ announce, arp }: PoolSpec): boolean {
  return announce === undefined || arp === true;
}

export function tcpPortsOf({ services }: Pick<Allocation, 'services'>): number[] {
  return services.flatMap(({ ports }) =>
    ports.flatMap((it) => (it.protocol === 'tcp' ? it.port : [])),
  );
}

export function probeOf(
  kind: 'syn' | 'arp' | 'neighbor' | 'held',
  { address, port }: Pick<ProbedVip, 'address' | 'port'>,
  target: NodeId,
): Probe {
  return { kind, address, port, target };
}

/**
 * Whether clients of the VIP could be sent through this member, so that it is worth probing.
 *
 * A member without an agent is probed only if the holder may spread connections to it. Its silence
 * for another VIP would mean nothing, because a killed agent leaves a fence on the VIPs that it
 * held. The holder leaves out a host that does not answer on the link, or to which the link
 * self-test has found no path. Only the latter shows that a host is not attached to the link, if
 * the leader is not attached to it either.
 */
export function isTarget(snapshot: Snapshot, id: NodeId, vip: Allocation): boolean {
  const { state, statesOf, isSilent } = snapshot;
  const probed = treatment(statesOf(id, vip), 'probed');
  if (probed === '-' || probed === 'no') return probed === '-';
  const owner = state.services?.assignments.get(vip.address)?.owner;
  if (probed === 'holder' && owner === id) return true;
  if (!vip.spread?.nodes.some((it) => it.id === id)) return false;
  const holder = owner ?? id;
  return pathBetween(state.paths, vip, holder, id).carriesNew && !isSilent(vip.address, id);
}

/** The live members, and the other members that have a pod behind one of these spread VIPs. */
export function membersFor({ hosts }: Snapshot, vips: readonly Allocation[]): NodeId[] {
  const withPods = vips.flatMap(({ spread }) => spread?.nodes.map(({ id }) => id) ?? []);
  return [...new Set([...hosts.keys(), ...withPods])];
}

/**
 * Chooses three members to send a pool's probes, so that each member is probed by at least two
 * others. In this order, it prefers:
 *
 * 1. members that the pool selects, because they are on its link
 * 2. members whose own probes have not gone unanswered lately
 * 3. voters, because they are trusted most
 * 4. the leader, because it needs no RPC
 *
 * @param failedAt when all probes that a member sent last went unanswered, or 0
 */
export function chooseProbers(
  { state, hosts, selfId }: Snapshot,
  { pool, selectedMembers }: Allocation,
  failedAt: (id: NodeId) => number = () => 0,
): NodeId[] {
  const isOutside = (id: NodeId): number => Number(selectedMembers?.includes(id) === false);
  return state.members
    .filter(({ id }) => hosts.get(id)?.refuses.has(pool) === false)
    .sort(
      (a, b) =>
        isOutside(a.id) - isOutside(b.id) ||
        failedAt(a.id) - failedAt(b.id) ||
        Number(a.joinsAs === 'speaker') - Number(b.joinsAs === 'speaker') ||
        Number(b.id === selfId) - Number(a.id === selfId),
    )
    .slice(0, 3)
    .map(({ id }) => id);
}

/**
 * Returns up to `count` of the items for this round. Each round continues where the previous one
 * ended, so that all items get their turn.
 */
export function inTurn<T>(items: readonly T[], round: number, count: number): T[] {
  const from = (round * (items.length > count ? count : 1)) % items.length;
  return [...items.slice(from, from + count), ...items.slice(0, Math.min(from, count))].slice(
    0,
    count,
  );
}
