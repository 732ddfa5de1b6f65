/**
 * Watches the addresses of pods for egress, the feature with which a Service's pods connect out
 * from its VIP. The watches start when the first Service asks for egress.
 *
 * A namespace's users may be able to write any address into an EndpointSlice, and could so give the
 * VIP to a pod of another namespace. Each endpoint is therefore checked against the Pods of its
 * namespace, whose addresses only the kubelet writes.
 */
import type { V1EndpointSlice, V1Pod } from '@kubernetes/client-node';
import type { Clock, Millis } from '../../base/clock.ts';
import { canonicalIp } from '../../base/ip.ts';
import { printable } from '../../base/words.ts';
import { type Api, ApiError } from './client.ts';
import { type Mirror, mirror } from './reflector.ts';
import { serviceOf, sliceResource } from './topology.ts';

const MAX_NAME_CHARS = 253;
const DENIED_RETRY_MS: Millis = 30_000;
const sliceController = 'endpointslice-controller.k8s.io';

export interface Endpoint {
  /** `namespace/name` of the Service. */
  readonly service: string;
  /** The name of the endpoint's pod, or its address if it names no pod. */
  readonly name: string;
  readonly address: string;
  readonly node: string;
  readonly isTerminating: boolean;
  /**
   * Whether its slice says that Kubernetes wrote it for a pod of this namespace. That is no proof,
   * since anyone who can write a slice can say so.
   */
  readonly isGenerated: boolean;
}

export interface Pod {
  readonly name: string;
  readonly addresses: readonly string[];
  readonly node: string;
  readonly usesHostNetwork: boolean;
}

/** By namespace, its pods by address; null if the controller may not read them. */
export type PodsByNamespace = ReadonlyMap<string, ReadonlyMap<string, Pod> | null>;

/** Includes pods that are not ready, because they connect out too. */
export function endpointsOf(slice: V1EndpointSlice): Endpoint[] {
  const service = serviceOf(slice);
  const { labels = {}, namespace } = slice.metadata ?? {};
  const isManaged = labels['endpointslice.kubernetes.io/managed-by'] === sliceController;
  return (slice.endpoints ?? []).flatMap(({ addresses, nodeName, targetRef, conditions }) => {
    const address = canonicalIp(addresses[0] ?? '');
    if (service === null || address === null) return [];
    return {
      service,
      name: printable(targetRef?.name ?? address, MAX_NAME_CHARS),
      address,
      node: nodeName ?? '',
      isTerminating: conditions?.terminating === true,
      isGenerated: isManaged && targetRef?.kind === 'Pod' && targetRef.namespace === namespace,
    };
  });
}

/**
 * Returns null for a pod that has ended, because its status keeps an address that another pod may
 * have by now.
 */
export function summarizePod({ metadata, spec, status }: V1Pod): Pod | null {
  if (status?.phase === 'Succeeded' || status?.phase === 'Failed') return null;
  return {
    name: metadata?.name ?? '',
    addresses: (status?.podIPs ?? []).flatMap(({ ip }) => canonicalIp(ip) ?? []),
    node: spec?.nodeName ?? '',
    usesHostNetwork: spec?.hostNetwork === true,
  };
}

export function byAddress(pods: Iterable<Pod>): ReadonlyMap<string, Pod> {
  return new Map([...pods].flatMap((pod) => pod.addresses.map((it) => [it, pod] as const)));
}

type PodWatch =
  | { readonly pods: Mirror<Pod>; readonly end: AbortController }
  | { readonly pods: null; readonly retryAt: Millis };

export class EgressEndpoints {
  readonly #api: Api;
  readonly #clock: Clock;
  readonly #onChange: () => void;
  readonly #failure = Promise.withResolvers<never>();
  readonly #namespaces = new Map<string, PodWatch>();
  #slices: Mirror<Endpoint[]> | null = null;

  constructor(api: Api, clock: Clock, onChange: () => void) {
    this.#api = api;
    this.#clock = clock;
    this.#onChange = onChange;
  }

  /** Rejects if a watch fails. */
  get watch(): Promise<never> {
    return this.#failure.promise;
  }

  /** Watches the pods of these namespaces. Resolves with complete lists. Calls must not overlap. */
  async follow(namespaces: ReadonlySet<string>): Promise<void> {
    for (const [namespace, watch] of this.#namespaces) {
      if (namespaces.has(namespace)) continue;
      if (watch.pods !== null) watch.end.abort();
      this.#namespaces.delete(namespace);
    }
    if (namespaces.size > 0 && this.#slices === null) {
      this.#slices = await mirror(this.#api, { ...sliceResource, summarize: endpointsOf });
      this.#slices.follow(this.#clock, this.#onChange).catch(this.#failure.reject);
    }
    for (const namespace of namespaces) {
      const known = this.#namespaces.get(namespace);
      if (known === undefined || (known.pods === null && this.#clock.now() >= known.retryAt))
        this.#namespaces.set(namespace, await this.#watchPods(namespace));
    }
  }

  /** Undefined until a Service has asked for egress. */
  byService(): ReadonlyMap<string, readonly Endpoint[]> | undefined {
    if (this.#slices === null) return undefined;
    return Map.groupBy([...this.#slices.items.values()].flat(), ({ service }) => service);
  }

  pods(): PodsByNamespace {
    return new Map(
      [...this.#namespaces].map(([name, { pods }]) => [
        name,
        pods && byAddress(pods.items.values()),
      ]),
    );
  }

  /**
   * Starts watching a namespace's pods. A "forbidden" answer is not treated as a failure, because a
   * ServiceAccount from an older `holdfast kubernetes connect` lacks the permission to list pods.
   */
  async #watchPods(namespace: string): Promise<PodWatch> {
    try {
      const path = `/api/v1/namespaces/${namespace}/pods`;
      const pods = await mirror(this.#api, { path, summarize: summarizePod });
      const end = new AbortController();
      pods.follow(this.#clock, this.#onChange, end.signal).catch((error: unknown) => {
        if (!end.signal.aborted) this.#failure.reject(error);
      });
      return { pods, end };
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 403)) throw error;
      return { pods: null, retryAt: this.#clock.now() + DENIED_RETRY_MS };
    }
  }
}
