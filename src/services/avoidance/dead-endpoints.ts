/**
 * Remembers the endpoints that went down with their node. The current endpoint map, which lists
 * what Kubernetes considers ready, is not enough for that. kube-proxy may go on using an endpoint
 * that has left the map. And a node that has rebooted is listed with its old pods until its kubelet
 * reports. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import type { Endpoint, EndpointMap, Pod, Route } from './endpoint-map.ts';

/**
 * How long a dead endpoint is still avoided after it has left the map. A kube-proxy whose API
 * server has died needs 45 s to notice that. After other recent failures, client-go then backs off
 * for up to 60 s before it lists the endpoints again.
 */
export const LINGER_MS: Millis = 120_000;
/**
 * How long connections are reset to an address that a rebooted pod has left. That is enough to
 * prompt idle clients to send a packet, which gets the reset. It must not be much longer: a pod
 * that belongs to no Service may get the address, and the map would not show that.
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
  /** When its pod got another address, as after a reboot. Its connections are lost for certain. */
  readonly vacatedAt?: Millis | undefined;
}

export interface Suspects {
  readonly down: readonly string[];
  /** The nodes that were down, and may have lost their pods. */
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
  // A new pod may have the address while the old one is still listed.
  return [...listed.values(), ...removed].filter((it) => !live.has(keyOf(it.route, it)));
}
