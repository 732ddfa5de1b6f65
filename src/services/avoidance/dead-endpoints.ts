/**
 * Remembers the endpoints that went down with their node, so that they can be avoided. The current
 * endpoint map, which lists what Kubernetes considers ready, cannot tell that by itself, for two
 * reasons. kube-proxy may go on using an endpoint that has left the map. And after a node has
 * rebooted, the map lists its old pods as ready until its kubelet reports. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import type { Endpoint, EndpointMap, Pod, Route } from './endpoint-map.ts';

/**
 * How long a dead endpoint is still avoided after it has left the map. This must cover the time for
 * which kube-proxy may still use the endpoint. If kube-proxy's API server has died too, kube-proxy
 * needs 45 s to notice that. If it has had other failures recently, its client library then waits
 * up to 60 s more before it lists the endpoints again.
 */
export const LINGER_MS: Millis = 120_000;
/**
 * When a pod gets a new address after its node's reboot, connections to its old address are reset
 * for this long. That is enough time to prompt idle clients to send a packet, which gets the reset.
 * The time must not be much longer, because a pod that belongs to no Service may get the old
 * address. The map would not show that pod, so its connections would be reset too.
 */
const VACATED_MS: Millis = 5_000;

export interface DeadEndpoint extends Endpoint {
  readonly node: string;
  /** The {@link routeKey} of the Service port to which this endpoint belongs. */
  readonly route: string;
  readonly protocol: string;
  /** The endpoint's pod, as it was when the map last listed the endpoint. */
  readonly pod: Pod | undefined;
  /** When it left the map; null while it is listed. */
  readonly removedAt: Millis | null;
  /**
   * When the endpoint's pod got another address, as happens after a reboot. From then on, the
   * connections to this endpoint are certainly lost.
   */
  readonly vacatedAt?: Millis | undefined;
}

export interface Suspects {
  readonly down: readonly string[];
  /** The nodes that were down and answer again. They may have lost their pods meanwhile. */
  readonly returning: readonly string[];
}

export function routeKey({ service, protocol, port, addresses }: Route): string {
  return `${service} ${protocol} ${port} ${addresses[0]}`;
}

export function hasExpired({ removedAt }: DeadEndpoint, now: Millis): boolean {
  return removedAt !== null && now - removedAt >= LINGER_MS;
}

export function isJustVacated({ vacatedAt }: DeadEndpoint, now: Millis): boolean {
  return vacatedAt !== undefined && now - vacatedAt < VACATED_MS;
}

export function* deadEndpoints(
  before: readonly DeadEndpoint[],
  map: EndpointMap,
  { down, returning }: Suspects,
  now: Millis,
): Work<DeadEndpoint[]> {
  const keyOf = (route: string, { address }: Endpoint): string => `${route} ${address}`;
  const pods = new Map(map.pods?.map((it) => [it.address, it]));
  const known = new Map(before.map((it) => [keyOf(it.route, it), it]));
  const listed = new Map<string, DeadEndpoint>();
  const live = new Set<string>();
  for (const each of map.routes) {
    yield;
    const route = routeKey(each);
    const { protocol } = each;
    for (const endpoint of each.endpoints) {
      const key = keyOf(route, endpoint);
      const node = endpoint.node ?? '';
      const old = known.get(key);
      const pod = pods.get(endpoint.address);
      const isUnchanged = old?.removedAt === null && old.pod?.id === pod?.id;
      if (down.includes(node) || (returning.includes(node) && isUnchanged))
        listed.set(key, { ...endpoint, node, route, protocol, pod, removedAt: null });
      else live.add(key);
    }
  }
  const isReused = ({ address, node, pod }: DeadEndpoint): boolean => {
    const current = pods.get(address);
    return current !== undefined && (current.node !== node || current.id !== pod?.id);
  };
  const identityOf = ({ node, id, address }: Pod): string => `${node} ${id} ${ipFamily(address)}`;
  const returned = new Set(
    map.pods?.filter(({ node, id }) => id !== '' && returning.includes(node ?? '')).map(identityOf),
  );
  const isVacated = ({ address, pod }: DeadEndpoint): boolean =>
    pod !== undefined && !pods.has(address) && returned.has(identityOf(pod));
  const removed = before
    .filter((it) => !listed.has(keyOf(it.route, it)) && !isReused(it) && !hasExpired(it, now))
    .filter(({ node }) => down.includes(node) || returning.includes(node))
    .map((it) => ({
      ...it,
      removedAt: it.removedAt ?? now,
      vacatedAt: isVacated(it) ? (it.vacatedAt ?? now) : undefined,
    }));
  yield;
  // Leave out the addresses that a live endpoint has. A new pod may have got a dead pod's address
  // while the dead pod is still listed, and the new pod must not be avoided.
  return [...listed.values(), ...removed].filter((it) => !live.has(keyOf(it.route, it)));
}
