/**
 * Decides how one node keeps new connections away from dead endpoints. Pure.
 *
 * Steering sends a connection straight to a live endpoint, and bypasses kube-proxy. So it is used
 * only where it is certain which clients kube-proxy would admit and which it would masquerade.
 * Other connections are left to kube-proxy. If it chooses a dead endpoint, a drop rule discards the
 * first packet, and kube-proxy chooses again when the client retransmits.
 *
 * A Service without a live endpoint is left as it is, so that it keeps working if the node is alive
 * after all. A Service with session affinity is left as it is too.
 */
import { ipFamily } from '../../base/ip.ts';
import { mapping, type Work } from '../../base/slices.ts';
import { commonSubnet } from '../../base/subnet.ts';
import {
  MAX_PLAN_ITEMS,
  type MemberKubelet,
  type Steering,
  type Target,
  type Translation,
} from '../../cluster/avoidance.ts';
import { type DeadEndpoint, routeKey } from './dead-endpoints.ts';
import type { Endpoint, EndpointMap, Route } from './endpoint-map.ts';
import { fairShare } from './fair-share.ts';
import type { ProxySettings } from './proxy-settings.ts';
import { planRedirects } from './redirects.ts';

/** How many steering rules a Service port can need for its cluster IP and its node port. */
const FIXED_ITEMS = 3;

export interface PlanInput {
  readonly map: EndpointMap;
  readonly dead: readonly DeadEndpoint[];
  /** The nodes that were down and answer again, but may have lost their pods in a reboot. */
  readonly returning: readonly string[];
  /** The kubelet of the node that gets the rules. */
  readonly self: MemberKubelet | undefined;
  readonly proxy: ProxySettings | null;
  /** Whether connections may be steered. False if the endpoint map may be out of date. */
  readonly steers: boolean;
}

export interface NodeOutcome {
  readonly avoided: Translation[];
  /**
   * The Services that keep using the dead node, because they have session affinity or no other
   * endpoint.
   */
  readonly kept: Set<string>;
  /** The Services that do not fit into the plan. */
  readonly omitted: Set<string>;
  /**
   * The Services that have the traffic policy `Cluster` at some address, so that kube-proxy may
   * choose a dead pod there, but that have no steering rule for that address. Only the drop rule
   * protects those connections.
   */
  readonly unsteered: Set<string>;
}

export interface Plan {
  readonly steered: readonly Steering[];
  /**
   * The live endpoints on this node. A connection from such a pod may be steered back to that pod.
   */
  readonly hairpins: readonly string[];
  /** What the plan does about each node that has a dead endpoint, by node name. */
  readonly nodes: ReadonlyMap<string, NodeOutcome>;
}

interface Affected {
  readonly route: Route;
  readonly dead: readonly DeadEndpoint[];
  readonly live: readonly Endpoint[];
}

export function* planAvoidance(input: PlanInput): Work<Plan> {
  const { map, self, proxy, steers } = input;
  const hosts = map.nodes.find(({ node }) => node === self?.node)?.hosts ?? [];
  const primary = self?.address ?? '';
  const affected = (yield* affectedRoutes(input)).flat();
  const costs = new Map<string, number>();
  for (const it of affected) {
    costs.set(it.route.service, (costs.get(it.route.service) ?? 0) + costOf(it, hosts));
    yield;
  }
  const admitted = fairShare(costs, MAX_PLAN_ITEMS);
  const nodes = new Map(input.dead.map(({ node }) => [node, emptyOutcome()]));
  const steered: Steering[] = [];
  const substitutes = new Map<string, readonly Target[]>();
  for (const { route, dead, live } of affected) {
    yield;
    const { service, protocol } = route;
    const isKept = route.hasAffinity || live.length === 0;
    if (isKept || !admitted.has(service)) {
      for (const { node } of dead) nodes.get(node)?.[isKept ? 'kept' : 'omitted'].add(service);
      continue;
    }
    const targets = live.flatMap(({ address, port }) => (port && steers ? { address, port } : []));
    const own = proxy && targets.length > 0 ? steeringOf(route, targets, proxy, primary) : [];
    steered.push(...own);
    substitutes.set(routeKey(route), targets);
    const isSteered = (route.vips ? route.addresses : [route.clusterIp]).every(
      (address) => address === undefined || own.some((it) => it.address === address),
    );
    const all = entries(route, hosts);
    for (const { node, address: endpoint, zones = [] } of dead) {
      const outcome = nodes.get(node);
      if (!isSteered) outcome?.unsteered.add(service);
      // With topology-aware routing, kube-proxy chooses only within a zone. If the dead endpoint's
      // zone has no live endpoint, dropping packets would not help, because kube-proxy would choose
      // a dead one again. In that case, add drop rules only for the Service addresses at which all
      // clients are steered.
      const covered = coversZones(live, zones) ? all : own.filter((it) => it.sources === null);
      if (covered.length < all.length) outcome?.kept.add(service);
      for (const { address, port } of covered)
        outcome?.avoided.push({ address, protocol, port, endpoint });
    }
  }
  const hairpins = affected
    .filter(({ route }) => substitutes.has(routeKey(route)))
    .flatMap(({ live }) => live.flatMap((it) => (it.node === self?.node ? it.address : [])));
  steered.push(...(yield* planRedirects(map, input.dead, substitutes, self?.node)));
  return { steered, hairpins: [...new Set(hairpins)], nodes };
}

function emptyOutcome(): NodeOutcome {
  return { avoided: [], kept: new Set(), omitted: new Set(), unsteered: new Set() };
}

function affectedRoutes({ map, dead, returning }: PlanInput): Work<(Affected | [])[]> {
  const byRoute = Map.groupBy(dead, ({ route }) => route);
  const without = (route: Route, some: readonly DeadEndpoint[]): Affected => {
    const addresses = new Set(some.map(({ address }) => address));
    return { route, dead: some, live: route.endpoints.filter((it) => !addresses.has(it.address)) };
  };
  return mapping(map.routes, (route) => {
    const own = byRoute.get(routeKey(route));
    if (own === undefined) return [];
    const strict = without(route, own);
    // In a rolling reboot, the Service's only other pods may be on a node that has just come back,
    // and whose kubelet has not reported yet. Those pods may no longer exist, but they are a better
    // choice than pods on a node that is down. So if no other endpoint is left, count them as live.
    const certain = own.filter((it) => it.removedAt !== null || !returning.includes(it.node));
    return strict.live.length > 0 || certain.length === 0 ? strict : without(route, certain);
  });
}

function costOf({ route, dead, live }: Affected, hosts: readonly string[]): number {
  if (route.hasAffinity || live.length === 0) return 0;
  const { vips = [], localVips = [], sourceRanges = [] } = route;
  const steering =
    FIXED_ITEMS + vips.length + 2 * localVips.length + sourceRanges.length + live.length;
  // Each dead endpoint needs a drop rule for each address and port at which clients reach the
  // Service. It may also need one rule that redirects connections from its own address to a live
  // pod.
  return steering + dead.length * (entries(route, hosts).length + 1);
}

/**
 * Returns the addresses and ports at which clients reach this Service port, on a node whose own
 * addresses are `hosts`.
 */
function entries({ addresses, port, nodePort }: Route, hosts: readonly string[]): Target[] {
  const family = ipFamily(addresses[0] ?? '');
  return [
    ...addresses.map((address) => ({ address, port })),
    ...hosts.flatMap((address) =>
      nodePort && ipFamily(address) === family ? { address, port: nodePort } : [],
    ),
  ];
}

/**
 * Whether kube-proxy has a live endpoint to choose in each of the zones. kube-proxy ignores zones
 * altogether if any endpoint lacks them, so a live endpoint without zones counts for every zone.
 */
function coversZones(live: readonly Endpoint[], zones: readonly string[]): boolean {
  return zones.every((zone) => live.some((it) => it.zones?.includes(zone) ?? true));
}

/**
 * Returns the steering rules for one Service port. External IPs get none, and are left to
 * kube-proxy, because several Services can claim the same external IP.
 */
function steeringOf(
  route: Route,
  targets: readonly Target[],
  proxy: ProxySettings,
  primary: string,
): Steering[] {
  const { protocol, port, nodePort, clusterIp, vips, sourceRanges: sources = null } = route;
  const masqueraded = { protocol, port, targets, sources: null, mark: proxy.mark };
  const rules = clusterIp ? clusterIpRules({ ...masqueraded, address: clusterIp }, proxy) : [];
  for (const address of route.localVips ?? [])
    rules.push(...localVipRules({ ...masqueraded, address, sources }, proxy));
  if (vips === undefined) return rules;
  if (sources?.length !== 0)
    rules.push(...vips.map((address) => ({ ...masqueraded, address, sources })));
  const isPrimary = ipFamily(primary) === ipFamily(route.addresses[0] ?? '');
  if (nodePort && isPrimary && proxy.hasPrimaryNodePorts)
    rules.push({ ...masqueraded, address: primary, port: nodePort });
  return rules;
}

/**
 * Returns the steering rules for the VIP of a `Local` Service. Clients outside the cluster need
 * none, because they only reach this node's own pods. But kube-proxy sends connections from pods
 * and from the node itself to the pods of all nodes, and so perhaps to a dead one. In IPVS mode it
 * does not, so no rules are needed there.
 */
function localVipRules(masqueraded: Steering, proxy: ProxySettings): Steering[] {
  if (proxy.isIpvs || proxy.podNetworks === null) return [];
  const ranges = masqueraded.sources ?? [
    ipFamily(masqueraded.address) === 4 ? '0.0.0.0/0' : '::/0',
  ];
  const pods = proxy.podNetworks.flatMap((network) =>
    ranges.flatMap((range) => commonSubnet(network, range) ?? []),
  );
  return [
    { ...masqueraded, mark: 0, sources: pods },
    { ...masqueraded, sources: ranges, isFromHost: true },
  ].filter(({ sources }) => sources.length > 0);
}

function clusterIpRules(masqueraded: Steering, proxy: ProxySettings): Steering[] {
  if (proxy.masqueradesAll) return [masqueraded];
  if (proxy.podNetworks === null) return [];
  const { address } = masqueraded;
  const plain = { ...masqueraded, mark: 0 };
  const pods = proxy.podNetworks.find((it) => it.includes(':') === address.includes(':'));
  if (pods !== undefined) return [{ ...plain, sources: [pods] }, masqueraded];
  // In IPVS mode, the cluster IP is assigned to an interface of the host, so the host's own
  // connections have it as their source address. Masquerade those, or a pod on another node could
  // not reply.
  return [{ ...masqueraded, sources: [address] }, plain];
}
