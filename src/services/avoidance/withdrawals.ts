/**
 * Finds the addresses whose open connections may be reset without `--mark-dead-pods`: Kubernetes
 * has given up on their node and withdrawn them, and their Services have live endpoints. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import { MAX_PLAN_ITEMS } from '../../cluster/avoidance.ts';
import { type MapInput, withNodes } from './endpoint-map.ts';
import type { SliceEndpoint } from './summaries.ts';

/**
 * For how long a deleted endpoint counts. A pod that is deleted by force has no successor yet, but
 * later a pod of no Service may have its address.
 */
const REMEMBER_MS: Millis = 5 * 60_000;
/** Of all nodes together. They fit into the part of the map that is reserved for nodes. */
const MAX_ADDRESSES = 4_096;

/** What Kubernetes says about a Node. */
export type NodeReadiness = 'ready' | 'not-ready' | 'deleted';

export interface WithdrawalInput extends Pick<MapInput, 'services' | 'slices' | 'hosts'> {
  /** The nodes that the leader takes for dead. */
  readonly suspects: ReadonlyMap<string, NodeReadiness>;
}

interface Listing extends SliceEndpoint {
  readonly service: string;
  /** Present once it has left its slice. */
  readonly expiresAt?: Millis;
}

export class Withdrawals {
  /** The endpoints on suspected nodes. */
  #known: readonly Listing[] = [];

  /** When the result can change by itself. */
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
  // A slice that Kubernetes does not manage can name any address.
  const isOnNode = hosts.has(address) ? hosts.get(address) === node : podId !== null;
  const readiness = suspects.get(node ?? '');
  // A deleted Node is watched only for as long as it has a ready endpoint.
  return isOnNode && (readiness === 'deleted' || (readiness === 'not-ready' && !isReady));
}
