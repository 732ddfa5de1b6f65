/**
 * The endpoint map says which endpoints the service proxy chooses from for each port of each
 * Service, and on which node each one runs. The controller builds it from Services and
 * EndpointSlices. Pure.
 */
import { ipFamily } from '../../base/ip.ts';
import { fairShare, namespaceOf } from './fair-share.ts';
import {
  portKey,
  type ServiceSummary,
  type SliceEndpoint,
  type SliceSummary,
} from './summaries.ts';

/** The maximum size of the map as uncompressed JSON. Parsing a larger map would stall an agent. */
export const MAX_MAP_BYTES = 4 * 1024 * 1024;
/** The Services' share of the map. The remaining 256 KiB are for the nodes' addresses. */
const MAX_SERVICES_BYTES = MAX_MAP_BYTES - 256 * 1024;
const MAX_SERVICE_BYTES = 512 * 1024;
/**
 * For estimating the map's size: the most bytes that each kind of record takes in JSON, not
 * counting its names and addresses.
 */
const overheadBytes = { route: 180, endpoint: 40, pod: 100 };

export interface Endpoint {
  readonly address: string;
  /** The target port. */
  readonly port?: number | undefined;
  /** Null for a server outside the cluster. */
  readonly node: string | null;
  /** With topology-aware routing, the zones whose nodes use this endpoint. */
  readonly zones?: readonly string[] | undefined;
}

/** One port of a Service in one address family. */
export interface Route {
  /** `namespace/name`. */
  readonly service: string;
  /** The Service's cluster IP, load balancer addresses and external IPs. */
  readonly addresses: readonly string[];
  readonly protocol: string;
  readonly port: number;
  readonly nodePort?: number | undefined;
  /** Present if the internal traffic policy is `Cluster`. */
  readonly clusterIp?: string | undefined;
  /** The load balancer addresses. Present if the external traffic policy is `Cluster`. */
  readonly vips?: readonly string[];
  /** The load balancer addresses. Present if the external traffic policy is `Local`. */
  readonly localVips?: readonly string[];
  /** Present if only these clients may use the VIPs. */
  readonly sourceRanges?: readonly string[];
  readonly hasAffinity?: true;
  /** Only the endpoints that are ready. */
  readonly endpoints: readonly Endpoint[];
}

/** A pod of any Service, ready or not, that has its own address. */
export interface Pod {
  readonly address: string;
  /**
   * The pod's node. It is null if several pods are listed with this address, which happens when a
   * new pod has got the address and the old pod is still listed.
   */
  readonly node: string | null;
  readonly id: string;
  readonly services: readonly string[];
  /**
   * Set if the pod counts as an ingress controller, which connects directly to other pods'
   * addresses instead of through a Service. Its connections to a dead pod may be redirected to a
   * live one.
   */
  readonly isIngress?: true;
  /**
   * Set if the pod is interchangeable with the other pods of its Services that have this flag, so
   * that a connection for one of them may be redirected to another.
   */
  readonly isReplica?: true;
}

export interface NodeAddresses {
  readonly node: string;
  /** With `--mark-dead-pods`, the addresses of the node's pods, except {@link lastEndpoints}. */
  readonly pods: readonly string[];
  readonly hosts: readonly string[];
  /**
   * Set if all endpoints at `hosts` are {@link lastEndpoints}. All `hostNetwork` pods of a node
   * share its addresses, so sparing one of them would leave the clients of the others hanging.
   */
  readonly sparesHosts?: true;
  /**
   * The addresses whose open connections may be reset without `--mark-dead-pods`, because
   * Kubernetes has withdrawn them from their Services; see withdrawals.ts.
   */
  readonly withdrawn?: readonly string[] | undefined;
  /** How many Services with a ready endpoint here did not fit into the map. */
  readonly omitted?: number;
}

export interface EndpointMap {
  readonly routes: readonly Route[];
  readonly pods?: readonly Pod[];
  readonly nodes: readonly NodeAddresses[];
}

export interface MapInput {
  readonly services: Iterable<ServiceSummary>;
  readonly slices: Iterable<SliceSummary>;
  /** The name of the node that has each address. */
  readonly hosts: ReadonlyMap<string, string>;
  readonly listsPods: boolean;
  /** The nodes that are confirmed dead. */
  readonly deadNodes?: readonly string[];
  /** By node, the addresses for {@link NodeAddresses.withdrawn}. */
  readonly withdrawn?: ReadonlyMap<string, readonly string[]>;
}

export const apiService = 'default/kubernetes';

export function endpointMap(input: MapInput): EndpointMap {
  const { hosts, listsPods } = input;
  const services = new Map([...input.services].map((it) => [it.key, it]));
  const slices = [...input.slices].map((it) => withNodes(it, hosts));
  const byService = Map.groupBy(slices, ({ service }) => service);
  const sizes = [...byService]
    .map(([key, own]) => [key, sizeOf(key, services.get(key), own)] as const)
    .filter(([, bytes]) => bytes <= MAX_SERVICE_BYTES);
  const admitted = fairShare(new Map(sizes), MAX_SERVICES_BYTES);
  const routes = [...services.values()].flatMap((it) =>
    admitted.has(it.key) ? routesOf(it, byService.get(it.key) ?? []) : [],
  );
  const pods = podsOf(slices, services, admitted).filter(({ address }) => !hosts.has(address));
  const last = new Set(listsPods ? lastEndpoints(byService.values(), input.deadNodes ?? []) : []);
  const spared = new Set(
    [...last].flatMap(({ address, podId }) => (podId ? [address, podId] : address)),
  );
  const endpointsAt = Map.groupBy(
    listsPods ? slices.flatMap((it) => it.endpoints).filter((it) => it.isReady) : [],
    ({ address }) => hosts.get(address),
  );
  const isListed = ({ address, id }: Pod): boolean => !spared.has(address) && !spared.has(id);
  const podsOn = Map.groupBy(listsPods ? pods.filter(isListed) : [], ({ node }) => node);
  const omitted = [...byService]
    .filter(([key]) => !admitted.has(key))
    .map(([, own]) => own.flatMap(({ endpoints }) => endpoints.filter((it) => it.isReady)))
    .map((ready) => new Set(ready.map(({ node }) => node)));
  const nodes = [...Map.groupBy(hosts, ([, node]) => node)].map(([node, own]) => ({
    node,
    pods: podsOn.get(node)?.map(({ address }) => address) ?? [],
    hosts: own.map(([address]) => address),
    ...(endpointsAt.get(node)?.every((it) => last.has(it)) && { sparesHosts: true as const }),
    withdrawn: input.withdrawn?.get(node),
    omitted: omitted.filter((it) => it.has(node)).length,
  }));
  return { routes, pods, nodes };
}

/**
 * The ready endpoints whose Service has none on another live node, in their address family. If
 * their node seems dead, such pods are not marked as not ready (dead-pod-plan.ts), so that the
 * Service keeps working if the node is alive after all. Their connections must not be reset either.
 * They are found before their node fails, because the controller may fail along with it.
 */
function lastEndpoints(
  services: Iterable<readonly SliceSummary[]>,
  deadNodes: readonly string[],
): SliceEndpoint[] {
  return [...services].flatMap((slices) => {
    const ready = slices.flatMap((it) => it.endpoints).filter((it) => it.isReady && !it.isFailing);
    return [...Map.groupBy(ready, ({ address }) => ipFamily(address)).values()].flatMap((all) => {
      const live = new Set(all.map(({ node }) => node)).difference(new Set(deadNodes));
      return all.filter(({ node }) => live.size === (live.has(node) ? 1 : 0));
    });
  });
}

/**
 * Fills in each endpoint's missing node from its address. The endpoints of the `kubernetes`
 * Service, for example, name no node.
 */
export function withNodes(slice: SliceSummary, hosts: MapInput['hosts']): SliceSummary {
  const endpoints = slice.endpoints.map((it) =>
    it.node === null ? { ...it, node: hosts.get(it.address) ?? null } : it,
  );
  return { ...slice, endpoints };
}

/**
 * Returns the most bytes that a Service can take in the map, without the work of building its
 * routes.
 */
function sizeOf(
  key: string,
  service: ServiceSummary | undefined,
  slices: readonly SliceSummary[],
): number {
  const bytesOf = (...values: unknown[]): number => Buffer.byteLength(JSON.stringify(values));
  const { clusterIps = [], vips, externalIps, sourceRanges, ports = [] } = service ?? {};
  let perPort = clusterIps.length * (overheadBytes.route + key.length);
  perPort += 2 * bytesOf(clusterIps, vips) + bytesOf(externalIps, sourceRanges);
  let once = 0;
  for (const { address, node, zones, podId } of slices.flatMap(({ endpoints }) => endpoints)) {
    perPort += overheadBytes.endpoint + bytesOf(address, node, zones);
    if (podId !== null) once += overheadBytes.pod + bytesOf(address, address, node, podId, key);
  }
  return once + ports.length * (perPort + slices.length);
}

function routesOf(service: ServiceSummary, slices: readonly SliceSummary[]): Route[] {
  const { key, clusterIps, vips, externalIps, sourceRanges, externalPolicy } = service;
  return service.ports.flatMap(({ name, protocol, port, nodePort }) => {
    const ready = slices.flatMap(({ ports, endpoints }): Endpoint[] => {
      const target = ports.get(portKey({ name, protocol }));
      return endpoints
        .filter(({ isReady }) => isReady && target !== undefined)
        .map(({ address, node, zones }) => ({ address, port: target, node, zones }));
    });
    return clusterIps.flatMap((clusterIp): Route | [] => {
      const isOwn = (it: string): boolean => it.includes(':') === (ipFamily(clusterIp) === 6);
      const endpoints = ready.filter(({ address }) => isOwn(address));
      if (key !== apiService && endpoints.every(({ node }) => node === null)) return [];
      const addresses = [...new Set([clusterIp, ...externalIps, ...vips])].filter(isOwn);
      return {
        service: key,
        addresses,
        protocol,
        port,
        nodePort,
        endpoints,
        ...(service.isInternalClusterWide && { clusterIp }),
        ...(externalPolicy === 'Cluster' && { vips: vips.filter(isOwn) }),
        ...(externalPolicy === 'Local' && { localVips: vips.filter(isOwn) }),
        ...(sourceRanges && { sourceRanges: sourceRanges.filter(isOwn) }),
        ...(service.hasAffinity && { hasAffinity: true }),
      };
    });
  });
}

/**
 * Lists the pods of the `admitted` Services, which are those that fit into the map. If a Service
 * that does not fit also lists one of these pods, no connection from or to that pod is redirected
 * to another pod.
 */
function podsOf(
  slices: readonly SliceSummary[],
  services: ReadonlyMap<string, ServiceSummary>,
  admitted: ReadonlySet<string>,
): Pod[] {
  const listings = slices.flatMap(({ service, endpoints }) =>
    endpoints.map((endpoint) => ({ key: service, endpoint })),
  );
  const serviceIps = new Set([...services.values()].flatMap((it) => it.clusterIps.concat(it.vips)));
  return [...Map.groupBy(listings, (it) => it.endpoint.address)].flatMap(([address, all]) => {
    const fromPods = all.filter(({ endpoint }) => endpoint.podId !== null);
    const known = fromPods.filter(({ key }) => admitted.has(key));
    if (known[0] === undefined || serviceIps.has(address)) return [];
    const { node, podId } = known[0].endpoint;
    const isUnique = fromPods.every(({ endpoint: it }) => it.node === node && it.podId === podId);
    const keys = [...new Set(known.map(({ key }) => key))];
    const own = keys.map((key) => services.get(key));
    const isEligible =
      isUnique &&
      known.length === all.length &&
      new Set(keys.map(namespaceOf)).size === 1 &&
      own.every((it) => it?.isExempt === false);
    const hasIdentity = all.some(({ endpoint }) => endpoint.hasIdentity);
    const isDistinct = hasIdentity || own.some((it) => it?.hasDistinctPods);
    const isIngress = own.some((it) => it?.asksForRedirects || (it?.isWebEntry && !hasIdentity));
    return {
      address,
      node: isUnique ? node : null,
      id: podId ?? '',
      services: keys,
      ...(isEligible && isIngress && { isIngress: true as const }),
      ...(isEligible && !isDistinct && { isReplica: true as const }),
    };
  });
}
