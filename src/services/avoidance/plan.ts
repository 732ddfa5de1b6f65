/**
 * Decides which endpoints of dead nodes to avoid. Pure.
 *
 * A dropped connection helps only if the service proxy can then choose a live endpoint. Suppose n3
 * is dead. A Service with pods on n1 and n3 avoids the pod on n3. A Service with pods on n3 alone
 * is left as it is, so that it keeps working if n3 is alive after all. So is one with session
 * affinity, for which the proxy would choose the same pod again.
 */
import {
  MAX_PLAN_ITEMS,
  type MemberKubelet,
  type NodePlan,
  type Translation,
} from '../../cluster/avoidance.ts';
import type { Endpoint, EndpointMap, Route } from './endpoint-map.ts';

export interface PlanInput {
  readonly map: EndpointMap;
  /** Of the nodes that the leader cannot reach. */
  readonly kubelets: readonly MemberKubelet[];
  /** False if the feature is turned off, which leaves the resets. */
  readonly avoids: boolean;
  /** The nodes whose established connections are to be reset. */
  readonly resetNodes: readonly string[];
}

export interface Planned {
  /** Only for the nodes that need something. */
  readonly plans: readonly NodePlan[];
  /** By node, how many Services still send connections there. */
  readonly keptServices: ReadonlyMap<string, number>;
}

export function planAvoidance({ map, kubelets, avoids, resetNodes }: PlanInput): Planned {
  const dead = new Set(kubelets.map(({ node }) => node));
  const isDead = ({ node }: Endpoint): boolean => node !== null && dead.has(node);
  const avoided = new Map([...dead].map((node) => [node, [] as Translation[]]));
  const kept = new Map([...dead].map((node) => [node, new Set<string>()]));
  let capacity = avoids ? MAX_PLAN_ITEMS : 0;
  for (const route of map.routes) {
    if (!route.endpoints.some(isDead)) continue;
    const { service, addresses, protocol, port } = route;
    const live = route.endpoints.filter((endpoint) => !isDead(endpoint));
    for (const endpoint of route.endpoints.filter(isDead)) {
      const node = endpoint.node ?? '';
      if (capacity < addresses.length || !isReplaceable(route, endpoint, live)) {
        kept.get(node)?.add(service);
        continue;
      }
      capacity -= addresses.length;
      for (const address of addresses)
        avoided.get(node)?.push({ address, protocol, port, endpoint: endpoint.address });
    }
  }
  const share = Math.floor(MAX_PLAN_ITEMS / Math.max(1, resetNodes.length));
  const plans = kubelets.map(({ node, address, port }): NodePlan => {
    const own = resetNodes.includes(node) ? map.nodes.find((it) => it.node === node) : undefined;
    return {
      ...{ node, address, port, avoided: avoided.get(node) ?? [] },
      resetPods: own?.pods.slice(0, share) ?? [],
      resetHosts: own?.hosts.slice(0, share) ?? [],
    };
  });
  return {
    plans: plans.filter((it) => it.avoided.length + it.resetPods.length + it.resetHosts.length > 0),
    keptServices: new Map([...kept].map(([node, services]) => [node, services.size])),
  };
}

/** Whether every node that can choose this endpoint can also choose a live one. */
function isReplaceable(route: Route, dead: Endpoint, live: readonly Endpoint[]): boolean {
  if (route.hasAffinity || live.length === 0) return false;
  // A new pod has this address now, and the old one is still listed.
  if (live.some(({ address }) => address === dead.address)) return false;
  // kube-proxy follows the zones only if every endpoint has some.
  if (route.endpoints.some(({ zones }) => zones === undefined)) return true;
  return (dead.zones ?? []).every((zone) => live.some(({ zones }) => zones?.includes(zone)));
}
