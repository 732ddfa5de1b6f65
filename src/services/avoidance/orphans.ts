/**
 * Ends redirected connections that an earlier agent on this host has left behind. A redirect sends
 * an ingress controller's connection for a dead pod to a live pod. Such a connection must end
 * before a new pod gets the dead pod's address, or requests for the new pod would reach the wrong
 * one.
 *
 * Normally the nftables table records the redirects. But a flush of the ruleset removes that
 * record. So this searches conntrack for connections that are translated from one pod's address to
 * another's, which only a redirect does.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Target } from '../../cluster/avoidance.ts';
import type { EndpointMap } from './endpoint-map.ts';
import { decodeMap } from './map-codec.ts';

/**
 * For how long after the first search it may be repeated. No later search is needed, because by
 * then a client has long closed its idle connections to an address that no pod has.
 */
const WATCH_MS: Millis = 10 * 60_000;

/** A connection whose destination `to` has been translated to `answers`. */
export type Translated = Readonly<Record<'client' | 'to' | 'answers', Target>>;

export interface OrphansDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Ends the matching connections, except those of this agent's own redirects. */
  readonly endTranslated: (matches: (connection: Translated) => boolean) => Promise<void>;
}

export class Orphans {
  readonly #deps: OrphansDeps;
  #checked: Uint8Array | null = null;
  #isSweeping = false;
  /**
   * The addresses that translated connections were originally sent to, and that no pod has at
   * present. The search is repeated when a new pod gets one of these addresses. Null before the
   * first search.
   */
  #unassigned: ReadonlySet<string> | null = null;
  #until = Number.POSITIVE_INFINITY;

  constructor(deps: OrphansDeps) {
    this.#deps = deps;
  }

  /**
   * Call whenever the endpoint map may have changed. This is cheap, because normally only the first
   * map causes a search.
   */
  check(map: Uint8Array | null, node: string): void {
    const { clock, log } = this.#deps;
    const isDone = this.#unassigned?.size === 0 || clock.now() > this.#until;
    if (isDone) this.#checked = null;
    if (isDone || this.#isSweeping || map === null || map === this.#checked) return;
    this.#checked = map;
    this.#until = Math.min(this.#until, clock.now() + WATCH_MS);
    this.#isSweeping = true;
    this.#sweep(map, node)
      .catch((error: unknown) =>
        log.warn('services.avoidance-failed', { reason: describeError(error) }),
      )
      .finally(() => {
        this.#isSweeping = false;
      });
  }

  async #sweep(bytes: Uint8Array, node: string): Promise<void> {
    const map = decodeMap(bytes);
    const nodeOf = new Map(map.pods?.map((pod) => [pod.address, pod.node]));
    if (this.#unassigned?.isDisjointFrom(nodeOf)) return;
    const proxied = proxiedAddresses(map);
    const unassigned = new Set<string>();
    const isOrphan = ({ client, to, answers }: Translated): boolean => {
      const isBetweenPods = nodeOf.get(client.address) === node && nodeOf.has(answers.address);
      if (!isBetweenPods || proxied.has(to.address)) return false;
      if (!nodeOf.has(to.address)) unassigned.add(to.address);
      return nodeOf.has(to.address);
    };
    if (map.pods?.some((pod) => pod.node === node)) await this.#deps.endTranslated(isOrphan);
    this.#unassigned = unassigned;
  }
}

/** The addresses that the service proxy translates: those of Services, and those of nodes. */
function proxiedAddresses({ routes, nodes }: EndpointMap): ReadonlySet<string> {
  return new Set([...routes.flatMap((it) => it.addresses), ...nodes.flatMap((it) => it.hosts)]);
}
