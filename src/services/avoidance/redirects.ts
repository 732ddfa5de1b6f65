/**
 * An ingress controller bypasses Services, and connects to pods' own addresses. This file plans the
 * rules that redirect its new connections from a dead pod's address to a live pod. Only ingress
 * controllers are redirected, because any other client of a pod's address may need that particular
 * pod. Pure.
 */
import { ipFamily } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import type { Steering, Target } from '../../cluster/avoidance.ts';
import type { DeadEndpoint } from './dead-endpoints.ts';
import type { EndpointMap } from './endpoint-map.ts';

/**
 * The limit on ingress pods on one node. It is ample, as a kubelet runs at most 110 pods by
 * default.
 */
const MAX_CLIENTS = 512;

/**
 * @param substitutes the live endpoints of each route that may be steered
 * @param self the node whose pods are the clients
 */
export function* planRedirects(
  map: EndpointMap,
  dead: readonly DeadEndpoint[],
  substitutes: ReadonlyMap<string, readonly Target[]>,
  self: string | undefined,
): Work<Steering[]> {
  const clients = (map.pods ?? [])
    .filter(({ isIngress, node }) => isIngress && node === self)
    .slice(0, MAX_CLIENTS);
  if (clients.length === 0) return [];
  const pods = new Map(map.pods?.map((it) => [it.address, it]));
  const sourcesOf = Map.groupBy(
    clients.map(({ address }) => address),
    ipFamily,
  );
  /**
   * Caches the live pods that can replace a dead one. The key is the list of Service ports that
   * have the dead pod as an endpoint, so dead replicas share one result.
   */
  const known = new Map<string, readonly Target[]>();
  const targetsOf = (routes: readonly string[]): readonly Target[] => {
    const targets =
      known.get(routes.join()) ??
      routes
        .map((route) => substitutes.get(route) ?? [])
        .reduce(intersection)
        .filter(({ address }) => pods.get(address)?.isReplica);
    known.set(routes.join(), targets);
    return targets;
  };
  yield;
  const redirects: Steering[] = [];
  const byTarget = Map.groupBy(dead, (it) => `${it.address} ${it.protocol} ${it.port}`);
  for (const listings of byTarget.values()) {
    yield;
    if (listings[0]?.port === undefined) continue;
    const { address, protocol, port, pod } = listings[0];
    const records = [...listings.map((it) => it.pod), pods.get(address) ?? pod];
    if (!records.every((it) => it?.isReplica)) continue;
    const targets = targetsOf(listings.map(({ route }) => route));
    // If a Service has no better endpoint, the pod that is suspected of being dead is itself among
    // the targets. That pod may be alive after all, so connections to it are not redirected.
    if (targets.length === 0 || targets.some((it) => it.address === address)) continue;
    // Do not redirect clients that belong to one of the dead pod's own Services. Pods of one
    // Service connect to each other as peers, so such a client needs that particular pod.
    const services = new Set([...new Set(records)].flatMap((it) => it?.services ?? []));
    const sources = sourcesOf.get(ipFamily(address)) ?? [];
    const except = sources.filter((it) => pods.get(it)?.services.some((key) => services.has(key)));
    if (except.length < sources.length)
      redirects.push({
        address,
        protocol,
        port,
        sources,
        except,
        mark: 0,
        targets,
        isRedirect: true,
      });
  }
  return redirects;
}

function intersection(some: readonly Target[], others: readonly Target[]): Target[] {
  const keys = new Set(others.map(({ address, port }) => `${address} ${port}`));
  return some.filter(({ address, port }) => keys.has(`${address} ${port}`));
}
