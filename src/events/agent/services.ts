/** Summarizes how Service VIPs differ between two states, in at most four events. Pure. */
import { abridged } from '../../base/words.ts';
import { type Allocation, noServices, type ServiceState } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { Noted } from './members.ts';

/** @param reasonOf why a VIP was taken from its holder */
export function serviceChanges(
  before: ClusterState,
  after: ClusterState,
  reasonOf: (address: string) => string | undefined = () => undefined,
): readonly Noted[] {
  const [was, now] = [before.services ?? noServices, after.services ?? noServices];
  if (was === now) return [];
  const names = new Map([...before.members, ...after.members].map(({ id, name }) => [id, name]));
  const holderIn = ({ assignments }: ServiceState, { address }: Allocation): string | undefined => {
    const assignment = assignments.get(address);
    return assignment?.revoked === false
      ? (names.get(assignment.owner) ?? assignment.owner)
      : undefined;
  };
  const holders = (state: ServiceState, vips: readonly Allocation[]): string | null =>
    abridged([...new Set(vips.flatMap((vip) => holderIn(state, vip) ?? []))]) || null;
  const moved = [...now.allocations.values()].filter(
    (vip) => holderIn(was, vip) !== holderIn(now, vip),
  );
  const reasons = (vips: readonly Allocation[]): { readonly reason?: string } => {
    const left = vips.filter((vip) => holderIn(was, vip) !== undefined);
    const distinct = [...new Set(left.flatMap(({ address }) => reasonOf(address) ?? []))];
    return distinct.length > 0 ? { reason: abridged(distinct) } : {};
  };
  const groups = {
    'services.freed': onlyIn(was, now),
    'services.allocated': onlyIn(now, was),
    'services.unassigned': moved.filter((vip) => holderIn(now, vip) === undefined),
    'services.assigned': moved.filter((vip) => holderIn(now, vip) !== undefined),
  };
  return Object.entries(groups)
    .filter(([, vips]) => vips.length > 0)
    .map(([event, vips]) => ({
      event,
      facts: {
        count: vips.length,
        vips: abridged(vips.map(label), 2),
        from: holders(was, vips),
        to: holders(now, vips),
        ...(event.endsWith('assigned') && reasons(vips)),
      },
    }));
}

/**
 * The VIPs of `state`, each with only those Services that do not have it in `other`. An address
 * that passed from one Service to another thus counts as both freed and allocated.
 */
function onlyIn(state: ServiceState, other: ServiceState): readonly Allocation[] {
  return [...state.allocations.values()].flatMap((vip) => {
    const known = other.allocations.get(vip.address);
    if (known === vip) return [];
    const uids = new Set(known?.services.map(({ uid }) => uid));
    const services = vip.services.filter(({ uid }) => !uids.has(uid));
    return services.length === 0 ? [] : [{ ...vip, services }];
  });
}

function label({ address, services }: Allocation): string {
  return `${address} (${abridged(
    services.map(({ key }) => key),
    1,
  )})`;
}
