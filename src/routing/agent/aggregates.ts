/**
 * A pool can be announced by BGP as aggregates: prefixes that each cover several VIPs. This finds
 * the aggregates that would attract traffic which this member drops. Pure.
 */
import { aggregateOf } from '../../cluster/spec/aggregation.ts';
import { isAggregated, poolContains } from '../../cluster/spec/pools.ts';
import { type Records, recordedStates, treatment } from '../../cluster/state/serving.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';

/**
 * The aggregates that this member must not announce, because it would drop some of the traffic that
 * they attract. It announces a route for each VIP instead. An aggregate is unsafe if it contains
 * either of these:
 *
 * - A VIP that the member's states do not let it cover.
 * - The VIP of a `Local` Service, which only members with one of its pods can serve. The controller
 *   moves such a Service out of the pool, but has not done so yet.
 */
export function unsafeAggregates(
  state: Records & Pick<ClusterState, 'spec'>,
  id: NodeId,
): ReadonlySet<string> {
  const { spec, services } = state;
  const pools = spec.pools?.filter(isAggregated) ?? [];
  const unsafe = new Set<string>();
  if (pools.length === 0 || services === undefined) return unsafe;
  const statesOf = recordedStates(state);
  for (const vip of services.allocations.values()) {
    if (vip.localMembers === null && treatment(statesOf(id, vip), 'covers') === '-') continue;
    for (const pool of pools.filter(
      (it) => it.name === vip.pool || poolContains(it, vip.address),
    )) {
      const aggregate = aggregateOf(pool, vip.address);
      if (aggregate !== null) unsafe.add(aggregate);
    }
  }
  return unsafe;
}
