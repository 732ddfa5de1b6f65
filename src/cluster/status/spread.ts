/** The nodes of spread Service VIPs, and their connections, for the status document. Pure. */
import type { Allocation } from '../state/services.ts';
import { spreadNodes } from '../state/spread.ts';
import { memberName } from '../state/state.ts';
import type { ServicesStatus, ServiceVipStatus, StatusDocument } from './document.ts';
import type { StatusFacts } from './facts.ts';

type Facts = Pick<StatusFacts, 'view' | 'local'>;

function namedNodes({ view: { state }, local }: Facts, vip: Allocation) {
  const isSilent = (id: string): boolean => local.serviceVips?.isSilent?.(vip.address, id) === true;
  const holder = state.services?.assignments.get(vip.address)?.owner;
  return spreadNodes(state, vip, isSilent, holder).map((node) => ({
    ...node,
    name: memberName(state, node.id),
  }));
}

/**
 * The nodes over which a VIP is spread. {@link withSpreadCounts} adds their connection counts
 * later.
 */
export function vipSpread(facts: Facts, vip: Allocation): Pick<ServiceVipStatus, 'spread'> {
  if (vip.spread === undefined) return {};
  const spread = namedNodes(facts, vip).map(({ name, endpoints, reason }) => ({
    name,
    endpoints,
    reason,
    connections: null,
    totalConnections: null,
  }));
  return { spread };
}

export function spreadSummary(facts: Facts): Pick<ServicesStatus, 'spread'> {
  const all = facts.view.state.services?.allocations.values() ?? [];
  const vips = [...all].filter(({ spread }) => spread !== undefined);
  if (vips.length === 0) return {};
  const faults = vips.flatMap((vip) => namedNodes(facts, vip).filter(({ isFault }) => isFault));
  const leftOut = new Map(faults.map(({ name, reason }) => [name, { name, reason }]));
  const here = facts.local.serviceVips?.spreadCounts?.() ?? [];
  return { spread: { leftOut: [...leftOut.values()], here } };
}

/**
 * Adds the connection counts from each member's reply, because each member counts only its own. A
 * member that no longer has an endpoint is listed too, while it still has connections.
 */
export function withSpreadCounts(
  here: StatusDocument,
  replies: Iterable<StatusDocument | null>,
): StatusDocument {
  if (here.services?.spread === undefined) return here;
  const counts = [here, ...replies].flatMap(
    (reply) => reply?.services?.spread?.here.map((it) => ({ ...it, name: reply.self.name })) ?? [],
  );
  const byAddress = Map.groupBy(counts, ({ address }) => address);
  const vips = here.services.vips.map((vip) => {
    if (vip.spread === undefined) return vip;
    const nodes = new Map(vip.spread.map((node) => [node.name, node]));
    for (const { name, connections, totalConnections } of byAddress.get(vip.address) ?? []) {
      if (!nodes.has(name) && connections === 0) continue;
      const node = nodes.get(name) ?? { name, endpoints: 0, reason: 'it has no ready endpoint' };
      nodes.set(name, { ...node, connections, totalConnections });
    }
    return { ...vip, spread: [...nodes.values()].sort((a, b) => (a.name < b.name ? -1 : 1)) };
  });
  return { ...here, services: { ...here.services, vips } };
}

/**
 * The leader's status of the Services, with this host's connection counts in place of the leader's.
 */
export function withOwnSpread(
  leader: ServicesStatus,
  here: ServicesStatus | undefined,
): ServicesStatus {
  if (here?.spread === undefined) return leader;
  const counted = new Map(here.vips.map(({ address, spread }) => [address, spread]));
  const vips = leader.vips.map((vip) => {
    const spread = counted.get(vip.address);
    return spread === undefined ? vip : { ...vip, spread };
  });
  return { ...leader, vips, spread: here.spread };
}
