/** What the controller knows about the Services of one name, for diagnosis. Pure. */
import type { ServiceProblem } from '../../cluster/kubernetes.ts';
import type { ServiceDescription } from '../../cluster/service-probes.ts';
import { withEnvoyServices } from './cilium.ts';
import type { MemberHost } from './protocol.ts';
import type { Observed } from './reconcile.ts';
import { Topology } from './topology.ts';

const MAX_MATCHES = 8;

/** @param name with or without the namespace */
export function describeServices(
  name: string,
  { services, nodes, slices }: Pick<Observed, 'services' | 'nodes' | 'slices'>,
  problems: readonly ServiceProblem[],
  members: readonly MemberHost[],
): ServiceDescription[] {
  const all = withEnvoyServices(services, [...slices]).slices;
  const ready = all.filter((it) => it.readyNodes.length > 0 || it.hasExternal);
  const down = nodes.filter(({ isNotReady }) => isNotReady).map((node) => node.name);
  const topology = new Topology(members, nodes, ready);
  const soleMemberOf = (names: readonly string[]): string | undefined =>
    names.length === 1 ? topology.idsOn(names)[0] : undefined;
  return services
    .filter((service) => service.key === name || service.name === name)
    .slice(0, MAX_MATCHES)
    .map(({ key, isManaged, hasSourceRanges = false, excessPorts }) => ({
      key,
      isManaged,
      hasSourceRanges,
      ...(excessPorts !== undefined && { excessPorts }),
      problem: problems.find(({ service }) => service === key) ?? null,
      readyNodes: topology.readyNodesOf(key),
      nonMemberNodes: topology.readyNodesOf(key).filter((node) => !topology.runsMember(node)),
      downNodes: down.filter((node) =>
        all.some((it) => it.service === key && it.unreadyNodes?.includes(node)),
      ),
      units: nodes.find(({ units }) => units)?.units,
      soleMember: soleMemberOf(topology.readyNodesOf(key)),
      readyTypes: [
        ...new Set(ready.filter(({ service }) => service === key).map((it) => it.addressType)),
      ],
    }));
}
