/**
 * Keeps the leader's agent supplied with the endpoint map, which lists each Service's endpoints and
 * their nodes so that the members can avoid a dead node. The map is built from the controller's
 * watches of Services and EndpointSlices, and needs no watch of its own.
 */

import { isDeepStrictEqual } from 'node:util';
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import { type Clock, type Millis, sleep, within } from '../../base/clock.ts';
import { ipFamily } from '../../base/ip.ts';
import { endpointMap } from '../avoidance/endpoint-map.ts';
import { encodeMap } from '../avoidance/map-codec.ts';
import {
  type ServiceSummary,
  type SliceSummary,
  serviceSummary,
  sliceSummary,
} from '../avoidance/summaries.ts';
import { type NodeReadiness, Withdrawals } from '../avoidance/withdrawals.ts';
import type { Change, ControllerConfig } from './protocol.ts';
import type { KubeNode } from './topology.ts';

const MIN_PAUSE_MS: Millis = 100;
/**
 * After building a map, the feed pauses for this many times as long as the build took, to save CPU
 * time. The longest pause takes precedence.
 */
const PAUSE_FACTOR = 20;
/**
 * On a busy host, even a small map can take over a second to build. If this host dies during the
 * pause that follows, the members must steer by a map that lacks the newest pods.
 */
const MAX_PAUSE_MS: Millis = 2_000;
/** The longest pause while a node is dead, when the members need updates quickly. */
const URGENT_PAUSE_MS: Millis = 500;
const MAX_REPORTED_NODES = 100;

export interface EndpointFeedDeps {
  readonly clock: Clock;
  readonly config: () => ControllerConfig;
  readonly commit: (change: Change) => Promise<void>;
}

/** What the map needs of the Nodes. */
interface NodeFacts {
  readonly hosts: ReadonlyMap<string, string>;
  readonly suspects: ReadonlyMap<string, NodeReadiness>;
  readonly deadNodes: readonly string[];
}

/** An instance lasts for one session of the controller with an API server. */
export class EndpointFeed {
  readonly #deps: EndpointFeedDeps;
  readonly #services = new Map<string, ServiceSummary>();
  readonly #slices = new Map<string, SliceSummary>();
  readonly #withdrawals = new Withdrawals();
  #changed = Promise.withResolvers<void>();
  #isOutdated = true;
  #facts: NodeFacts | null = null;

  constructor(deps: EndpointFeedDeps) {
    this.#deps = deps;
  }

  /**
   * Whether the map is needed, which it is for avoiding dead nodes and for `--mark-dead-pods`.
   * Those options do not change while a controller runs.
   */
  get isUsed(): boolean {
    const { ignoresDeadNodes, marksDeadPods } = this.#deps.config().connection;
    return ignoresDeadNodes !== true || marksDeadPods === true;
  }

  get nodesWithoutMember(): readonly string[] {
    const nodes = new Set(this.#facts?.hosts.values());
    for (const { node } of this.#deps.config().deadNodes?.kubelets ?? []) nodes.delete(node);
    return [...nodes].sort().slice(0, MAX_REPORTED_NODES);
  }

  /** @param service null if it was deleted */
  noteService(uid: string, service: V1Service | null): void {
    if (this.isUsed) this.#note(this.#services, uid, service && serviceSummary(service));
  }

  noteSlice(uid: string, slice: V1EndpointSlice | null): void {
    if (this.isUsed) this.#note(this.#slices, uid, slice && sliceSummary(slice));
  }

  /** To be called when the Nodes or the configuration have changed, or the session has closed. */
  wake(): void {
    this.#changed.resolve();
  }

  /** Call once the lists are complete. Runs until the session closes. */
  async run(nodes: () => Iterable<KubeNode>, isOpen: () => boolean): Promise<void> {
    const { clock, config, commit } = this.#deps;
    while (isOpen()) {
      this.#changed = Promise.withResolvers();
      const startedAt = clock.now();
      const current = this.isUsed ? factsOf([...nodes()], config()) : null;
      const isDue = this.#isOutdated || startedAt >= this.#withdrawals.expiresAt;
      if (current !== null && (isDue || !isDeepStrictEqual(current, this.#facts))) {
        this.#facts = current;
        this.#isOutdated = false;
        const map = this.#build(current);
        const tookMs = clock.now() - startedAt;
        await commit({ type: 'endpoint-map', map });
        await this.#pause(Math.min(MAX_PAUSE_MS, Math.max(MIN_PAUSE_MS, PAUSE_FACTOR * tookMs)));
      }
      const leftMs = Math.max(MIN_PAUSE_MS, this.#withdrawals.expiresAt - clock.now());
      if (leftMs === Infinity) await this.#changed.promise;
      else await within(clock, leftMs, this.#changed.promise);
    }
  }

  async #pause(forMs: Millis): Promise<void> {
    const { clock, config } = this.#deps;
    for (let leftMs = forMs; leftMs > 0; leftMs -= URGENT_PAUSE_MS) {
      await sleep(clock, Math.min(leftMs, URGENT_PAUSE_MS));
      if (config().deadNodes?.suspected.length) return;
    }
  }

  #build(facts: NodeFacts): string | null {
    const { clock, config } = this.#deps;
    const input = {
      ...facts,
      services: [...this.#services.values()],
      slices: [...this.#slices.values()],
    };
    const listsPods = config().connection.marksDeadPods === true;
    const withdrawn = this.#withdrawals.update(input, clock.now());
    return encodeMap(endpointMap({ ...input, listsPods, withdrawn }))?.toString('base64') ?? null;
  }

  #note<T>(items: Map<string, T>, uid: string, summary: T | null): void {
    if (isDeepStrictEqual(items.get(uid) ?? null, summary)) return;
    if (summary === null) items.delete(uid);
    else items.set(uid, summary);
    this.#isOutdated = true;
    this.wake();
  }
}

function factsOf(nodes: readonly KubeNode[], config: ControllerConfig): NodeFacts {
  const readinessOf = (name: string): NodeReadiness => {
    const node = nodes.find((it) => it.name === name);
    if (node === undefined) return 'deleted';
    return node.isNotReady ? 'not-ready' : 'ready';
  };
  // For each suspected node, the map lists the endpoints that Kubernetes has withdrawn, so that
  // their connections can be reset. With `--mark-dead-pods`, connections are reset without waiting
  // for a withdrawal, so no suspected nodes are passed on.
  const suspected = config.connection.marksDeadPods ? [] : (config.deadNodes?.suspected ?? []);
  return {
    hosts: hostsOf(nodes, config),
    suspects: new Map(suspected.map((name) => [name, readinessOf(name)])),
    deadNodes: config.deadNodes?.confirmed ?? [],
  };
}

/**
 * Maps each host address to the name of its node. Besides the Nodes, this reads the leader's list
 * of watched kubelets, because that list still has the addresses of Nodes that have been deleted.
 */
function hostsOf(nodes: Iterable<KubeNode>, config: ControllerConfig): Map<string, string> {
  const hosts = new Map<string, string>();
  for (const { id, node, address } of config.deadNodes?.kubelets ?? []) {
    hosts.set(address, node);
    const member = config.members.find((it) => it.id === id);
    if (member !== undefined && ipFamily(member.address) !== null) hosts.set(member.address, node);
  }
  for (const { name, addresses } of nodes)
    for (const address of addresses) hosts.set(address, name);
  // Remove the VIPs. A kubelet may report a VIP that its node holds or once held as an address of
  // that node, but a VIP moves, and so identifies no node.
  for (const vip of config.vips) hosts.delete(vip);
  return hosts;
}
