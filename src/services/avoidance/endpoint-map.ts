/**
 * Which endpoints the service proxy chooses from for each port of each Service, and on which node
 * each one runs. The controller builds this map from Services and EndpointSlices. Pure.
 */
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import { canonicalIp, ipFamily } from '../../base/ip.ts';

export interface Endpoint {
  readonly address: string;
  /** Null for a server outside the cluster. */
  readonly node: string | null;
  /** With topology-aware routing, the zones whose nodes use this endpoint. */
  readonly zones?: readonly string[];
}

/** One port of a Service in one address family. */
export interface Route {
  /** `namespace/name`. */
  readonly service: string;
  /** Its cluster IP, load balancer addresses and external IPs. */
  readonly addresses: readonly string[];
  readonly protocol: string;
  readonly port: number;
  readonly hasAffinity?: true;
  /** The ready ones. */
  readonly endpoints: readonly Endpoint[];
}

export interface NodeAddresses {
  readonly node: string;
  readonly pods: readonly string[];
  readonly hosts: readonly string[];
}

export interface EndpointMap {
  readonly routes: readonly Route[];
  /** Only with `--mark-dead-pods`. Includes the pods that are not ready. */
  readonly nodes: readonly NodeAddresses[];
}

export interface ServiceSummary {
  readonly key: string;
  readonly addresses: readonly string[];
  readonly ports: readonly {
    readonly name: string;
    readonly protocol: string;
    readonly port: number;
  }[];
  readonly hasAffinity: boolean;
}

export interface SliceSummary {
  readonly service: string;
  readonly portNames: readonly string[];
  readonly endpoints: readonly (Endpoint & {
    readonly isReady: boolean;
    readonly isPod: boolean;
  })[];
}

export interface MapInput {
  readonly services: Iterable<ServiceSummary>;
  readonly slices: Iterable<SliceSummary>;
  /** The name of the node that has each address. */
  readonly hosts: ReadonlyMap<string, string>;
  readonly listsPods: boolean;
}

/** Null for a Service that the service proxy has no rules for. */
export function serviceSummary({ metadata, spec = {}, status }: V1Service): ServiceSummary | null {
  const addresses = [
    ...(spec.clusterIPs ?? []),
    ...(spec.externalIPs ?? []),
    ...(status?.loadBalancer?.ingress ?? []).map(({ ip = '' }) => ip),
  ].flatMap((address) => canonicalIp(address) ?? []);
  if (addresses.length === 0) return null;
  return {
    key: `${metadata?.namespace}/${metadata?.name}`,
    addresses: [...new Set(addresses)],
    ports: (spec.ports ?? [])
      .map(({ name = '', protocol = 'TCP', port }) => ({
        name,
        protocol: protocol.toLowerCase(),
        port,
      }))
      .filter(({ protocol }) => protocol === 'tcp' || protocol === 'udp'),
    hasAffinity: spec.sessionAffinity === 'ClientIP',
  };
}

export function sliceSummary({ metadata, endpoints, ports }: V1EndpointSlice): SliceSummary | null {
  const labels = metadata?.labels ?? {};
  const name = labels['kubernetes.io/service-name'];
  if (name === undefined) return null;
  // Anybody who may write a slice can put any address in it.
  const isFromPods =
    labels['endpointslice.kubernetes.io/managed-by'] === 'endpointslice-controller.k8s.io';
  return {
    service: `${metadata?.namespace}/${name}`,
    portNames: (ports ?? []).map((port) => port.name ?? ''),
    endpoints: (endpoints ?? []).flatMap(({ addresses, nodeName, conditions, hints }) => {
      const address = canonicalIp(addresses[0] ?? '');
      if (address === null) return [];
      const zones = hints?.forZones?.map((zone) => zone.name);
      const isReady = conditions?.ready !== false;
      return {
        address,
        node: nodeName || null,
        ...(zones && { zones }),
        isReady,
        isPod: isFromPods,
      };
    }),
  };
}

export function endpointMap({ services, slices, hosts, listsPods }: MapInput): EndpointMap {
  const all = [...slices];
  const byService = Map.groupBy(all, ({ service }) => service);
  const routes = [...services].flatMap((it) => routesOf(it, byService.get(it.key) ?? [], hosts));
  return { routes, nodes: listsPods ? nodeAddresses(all, hosts) : [] };
}

function routesOf(
  { key, addresses, ports, hasAffinity }: ServiceSummary,
  slices: readonly SliceSummary[],
  hosts: MapInput['hosts'],
): Route[] {
  return ports.flatMap(({ name, protocol, port }) => {
    const ready = slices
      .filter(({ portNames }) => portNames.includes(name))
      .flatMap(({ endpoints }) => endpoints.filter(({ isReady }) => isReady))
      // The endpoints of the `kubernetes` Service name no node.
      .map(({ address, node, zones }): Endpoint => {
        return { address, node: node ?? hosts.get(address) ?? null, ...(zones && { zones }) };
      });
    return [...Map.groupBy(addresses, ipFamily)].flatMap(([family, own]) => {
      const endpoints = ready.filter(({ address }) => ipFamily(address) === family);
      if (endpoints.every(({ node }) => node === null)) return [];
      const affinity = hasAffinity && { hasAffinity: true as const };
      return { service: key, addresses: own, protocol, port, ...affinity, endpoints };
    });
  });
}

/** Leaves out an address that two nodes have, which a new pod has taken over from an old one. */
function nodeAddresses(slices: readonly SliceSummary[], hosts: MapInput['hosts']): NodeAddresses[] {
  const owners = new Map<string, string | null>();
  for (const { address, node, isPod } of slices.flatMap(({ endpoints }) => endpoints)) {
    if (!isPod || hosts.has(address)) continue;
    owners.set(address, owners.has(address) && owners.get(address) !== node ? null : node);
  }
  const addressesOn = (of: ReadonlyMap<string, string | null>): Map<string | null, string[]> =>
    Map.groupBy(of.keys(), (address) => of.get(address) ?? null);
  const [pods, own] = [addressesOn(owners), addressesOn(hosts)];
  return [...new Set([...pods.keys(), ...own.keys()])].flatMap((node) =>
    node === null ? [] : { node, pods: pods.get(node) ?? [], hosts: own.get(node) ?? [] },
  );
}
