/**
 * Finds the addresses on dead nodes whose open connections may be reset even without
 * `--mark-dead-pods`. An address qualifies if Kubernetes has given up on its node and withdrawn the
 * endpoint, and each of its Services has a live endpoint elsewhere. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import { MAX_PLAN_ITEMS } from '../../cluster/avoidance.ts';
import { type MapInput, withNodes } from './endpoint-map.ts';
import type { SliceEndpoint } from './summaries.ts';

/**
 * How long an endpoint is remembered after it has left its EndpointSlice. A pod that is deleted by
 * force leaves the slice at once, but its connections may be reset only when its replacement is
 * ready, so its address must be remembered until then. The time is limited because a pod that
 * belongs to no Service may get the address unnoticed, and its connections would be reset too.
 */
const REMEMBER_MS: Millis = 5 * 60_000;
/**
 * The most withdrawn addresses that are listed for all nodes together. This many fit into the part
 * of the endpoint map's size limit that is set aside for nodes.
 */
const MAX_ADDRESSES = 4_096;

/** What Kubernetes says about a Node. */
export type NodeReadiness = 'ready' | 'not-ready' | 'deleted';

export interface WithdrawalInput extends Pick<MapInput, 'services' | 'slices' | 'hosts'> {
  /** The nodes that the leader takes for dead. */
  readonly suspects: ReadonlyMap<string, NodeReadiness>;
}

interface Listing extends SliceEndpoint {
  readonly service: string;
  /** When the endpoint will be forgotten. Present once it has left its slice. */
  readonly expiresAt?: Millis;
}

export class Withdrawals {
  /** The endpoints on suspected nodes. */
  #known: readonly Listing[] = [];

  /** When a remembered endpoint next expires, which can change the result of `update`. */
  get expiresAt(): Millis {
    return this.#known.reduce((at, it) => Math.min(at, it.expiresAt ?? at), Infinity);
  }

  /** Returns the addresses by node. */
  update(input: WithdrawalInput, now: Millis): Map<string, string[]> {
    const { suspects, hosts } = input;
    if (suspects.size === 0) {
      this.#known = [];
      return new Map();
    }
    const services = new Map([...input.services].map((it) => [it.key, it]));
    const listed = [...input.slices].flatMap((slice) =>
      withNodes(slice, hosts).endpoints.map((it): Listing => ({ ...it, service: slice.service })),
    );
    const isSuspected = ({ node }: Listing): boolean => suspects.has(node ?? '');
    const elsewhere = listed.filter((it) => !isSuspected(it));
    const served = new Set(elsewhere.filter(({ isReady }) => isReady).map(groupOf));
    const inUse = new Set([
      ...elsewhere.map(({ address }) => address),
      ...[...services.values()].flatMap((it) => it.clusterIps.concat(it.vips)),
    ]);
    this.#known = [...listed, ...this.#deleted(listed, now)].filter(
      (it) => isSuspected(it) && services.has(it.service) && !inUse.has(it.address),
    );
    const mayEnd = (it: Listing): boolean =>
      served.has(groupOf(it)) && services.get(it.service)?.isExempt === false;
    const found = [...Map.groupBy(this.#known, ({ address }) => address).values()]
      .filter((all) => all.every(mayEnd))
      .flatMap((all) => all.find((it) => isWithdrawn(it, input)) ?? [])
      .slice(0, MAX_ADDRESSES);
    const byNode = Map.groupBy(found, ({ node }) => node ?? '');
    return new Map([...byNode].map(([node, own]) => [node, own.map(({ address }) => address)]));
  }

  #deleted(listed: readonly Listing[], now: Millis): Listing[] {
    const keyOf = ({ service, address }: Listing): string => `${service} ${address}`;
    const keys = new Set(listed.map(keyOf));
    return this.#known
      .filter((it) => !keys.has(keyOf(it)))
      .map((it) => ({ ...it, isReady: false, expiresAt: it.expiresAt ?? now + REMEMBER_MS }))
      .filter(({ expiresAt }) => now < expiresAt)
      .slice(0, MAX_PLAN_ITEMS);
  }
}

/** Each address family of a Service needs a live endpoint of its own. */
function groupOf({ service, address }: Listing): string {
  return `${service} ${ipFamily(address)}`;
}

function isWithdrawn(listing: Listing, { suspects, hosts }: WithdrawalInput): boolean {
  const { address, node, podId, isReady } = listing;
  // The address must really be on the node: the node's own, or that of a pod. A slice that
  // Kubernetes does not manage can name any address, and its endpoints have no `podId`.
  const isOnNode = hosts.has(address) ? hosts.get(address) === node : podId !== null;
  const readiness = suspects.get(node ?? '');
  // On a Node that is not ready, an endpoint counts as withdrawn once it is not ready either. On a
  // deleted Node, it counts even while it is still ready. Waiting would not work there, because
  // Holdfast stops watching a deleted Node as soon as it has no ready endpoint.
  return isOnNode && (readiness === 'deleted' || (readiness === 'not-ready' && !isReady));
}
