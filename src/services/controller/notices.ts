/**
 * What a reconciliation has found for the leader's `status`. Unlike the findings in `findings.ts`,
 * these are not replicated, so the other members show them only while they hear from the leader.
 * Pure.
 */
import type { ControllerReport } from '../../cluster/kubernetes.ts';
import type { Plan } from './allocator.ts';
import type { Topology } from './topology.ts';

const MAX_LISTED = 3;

export type Notices = Pick<ControllerReport, 'ambiguousMembers' | 'closedPorts' | 'cilium'>;

export function noticesOf({ outcomes, allocations }: Plan, topology: Topology): Notices {
  const ambiguousMembers = topology.ambiguousMembers.slice(0, MAX_LISTED);
  const closedPorts = outcomes
    .flatMap(({ service: { key, excessPorts }, addresses, isParked }) => {
      if (excessPorts === undefined || isParked) return [];
      // Only the addresses of pools drop the ports that they do not list.
      const isFiltered = addresses.some((address) => allocations.has(address));
      return isFiltered ? [{ service: key, ports: excessPorts }] : [];
    })
    .slice(0, MAX_LISTED);
  return {
    ...(ambiguousMembers.length > 0 && { ambiguousMembers }),
    ...(closedPorts.length > 0 && { closedPorts }),
  };
}
