/** Kubernetes around the API server: the applied objects, kubelets, pods, endpoints, kube-proxy. */
import { isDeepStrictEqual } from 'node:util';
import type { Millis } from '../../../src/base/clock.ts';
import type { Prng } from '../../../src/base/prng.ts';
import type { HttpAnswer } from '../../../src/services/holder/proxy-probes.ts';
import type { World } from '../world.ts';
import { ApiServer, type Condition, type Stored } from './api-server.ts';
import { addressOn, type Boot, type Machine } from './machine.ts';
import {
  addressesOf,
  type Desired,
  keyOf,
  namespaces,
  type PoolPlan,
  type ServicePlan,
} from './scenario.ts';

export const SERVICE_PORT = 80;
export const KUBELET_PORT = 10_250;
const FIRST_HEALTH_PORT = 30_000;
/** The node controller's `--node-monitor-grace-period`. */
const NODE_GRACE_MS: Millis = 40_000;
/** A running kubelet corrects the status of a pod that was marked as not ready within this time. */
const STATUS_SYNC_MS: Millis = 10_000;
/** After a boot, a node's pods are ready again after this time. */
const PODS_START_MS: Millis = 5_000;
/** The objects of one commit reach the API server within this time, in any order. */
const APPLY_MS: Millis = 300;

export interface Pod {
  readonly name: string;
  readonly node: Machine;
  /** The boot of its node in which it was started; null until then. */
  boot: Boot | null;
  address: string;
  /** According to the API server. */
  isReady: boolean;
  markedAt: Millis;
}

export interface Service {
  plan: ServicePlan;
  pods: Pod[];
  /** Decides its cluster IP and its `healthCheckNodePort`. */
  readonly number: number;
}

export function isAlive({ node, boot }: Pod): boolean {
  return boot !== null && boot === node.boot && node.isAttached();
}

export class Kubernetes {
  readonly api: ApiServer;
  /** By `namespace/name`. */
  readonly services = new Map<string, Service>();
  readonly cordoned = new Set<Machine>();
  readonly #world: World;
  readonly #random: Prng;
  readonly #nodes: readonly Machine[];
  readonly #heardAt = new Map<Machine, Millis>();
  /** The last fields that were applied to each object, so that only a change is written. */
  readonly #applied = new Map<string, unknown>();
  #desired: Desired = { pools: [], services: [], labeled: [], vips: [] };
  #count = 0;

  constructor(world: World, machines: readonly Machine[], lagMs: Millis) {
    this.#world = world;
    this.#random = world.random('kubernetes');
    this.#nodes = machines.filter(({ plan }) => plan.isNode);
    this.api = new ApiServer(world, lagMs);
    this.api.onPodMarked = (name) => {
      const pod = [...this.services.values()]
        .flatMap((it) => it.pods)
        .find((it) => it.name === name);
      if (pod !== undefined) Object.assign(pod, { isReady: false, markedAt: world.now });
      world.exercise('marked pod');
    };
  }

  /** Applies a commit, as a GitOps tool does: it also deletes what the commit lacks. */
  commit(desired: Desired): void {
    const before = this.#desired;
    this.#desired = desired;
    const soon = (apply: () => void): void =>
      void this.#world.after(APPLY_MS * this.#random(), apply);
    for (const name of namespaces) {
      const labels = desired.labeled.includes(name) ? { exposed: 'true' } : {};
      soon(() => this.#put('namespaces', name, { metadata: { labels } }));
    }
    for (const name of new Set([...before.pools, ...desired.pools].map((it) => it.name))) {
      const pool = desired.pools.find((it) => it.name === name);
      soon(() => this.#put('addresspools', name, pool && poolObject(pool)));
    }
    for (const key of new Set([...before.services, ...desired.services].map(keyOf))) {
      const plan = desired.services.find((it) => keyOf(it) === key);
      soon(() => this.#applyService(key, plan));
    }
  }

  /** One round of the kubelets, the node controller and the EndpointSlice controller. */
  tick(): void {
    const { now } = this.#world;
    for (const node of this.#nodes) {
      if (node.runsKubernetes && node.isAttached()) this.#heardAt.set(node, now);
      const state = [this.#isReady(node), this.cordoned.has(node)] as const;
      this.#put('nodes', node.name, () => nodeObject(node, ...state), state.join());
    }
    for (const [key, service] of this.services) {
      for (const pod of service.pods) this.#syncPod(pod);
      const state = service.pods.map(({ address, isReady }) => address + isReady).join();
      this.#put('endpointslices', key, () => sliceObject(service), state);
    }
  }

  /** The address in the Service's status. */
  addressOf(key: string): string | undefined {
    return this.api.objects('services').get(key)?.status?.loadBalancer?.ingress?.[0]?.ip;
  }

  conditionsOf(key: string): readonly Condition[] {
    return this.api.objects('services').get(key)?.status?.conditions ?? [];
  }

  serviceAt(address: string): Service | undefined {
    for (const [key, service] of this.services) if (this.addressOf(key) === address) return service;
    return undefined;
  }

  /** The pods among which kube-proxy on `node` chooses for an outside client. */
  endpointsOf({ plan, pods }: Service, node: Machine): Pod[] {
    return pods.filter((it) => it.isReady && (plan.policy === 'Cluster' || it.node === node));
  }

  /** The HTTP endpoints of kube-proxy. */
  proxyAnswer(node: Machine, port: number, path: string): HttpAnswer | null {
    if (!node.runsKubernetes) return null;
    if (port < FIRST_HEALTH_PORT) {
      const metrics = 'kubeproxy_sync_proxy_rules_last_timestamp_seconds 1';
      return { status: 200, body: path === '/metrics' ? metrics : '' };
    }
    const service = [...this.services.values()].find((it) => healthPortOf(it) === port);
    if (service === undefined) return null;
    return { status: 200, body: `{"localEndpoints": ${this.endpointsOf(service, node).length}}` };
  }

  #isReady(node: Machine): boolean {
    return this.#world.now - (this.#heardAt.get(node) ?? 0) < NODE_GRACE_MS;
  }

  #syncPod(pod: Pod): void {
    const { now } = this.#world;
    if (!this.#isReady(pod.node)) pod.isReady = false;
    if (this.#heardAt.get(pod.node) !== now) return;
    if (pod.boot !== pod.node.boot) {
      if (now < (pod.node.boot?.at ?? now) + PODS_START_MS) return;
      pod.boot = pod.node.boot;
      pod.address = `10.244.${pod.node.name.slice(1)}.${++this.#count}`;
    }
    if (now >= pod.markedAt + STATUS_SYNC_MS) pod.isReady = true;
  }

  #applyService(key: string, plan: ServicePlan | undefined): void {
    if (plan === undefined) {
      this.services.delete(key);
      this.#put('services', key, undefined);
      this.#put('endpointslices', key, undefined);
      return;
    }
    const service = this.services.get(key) ?? { plan, pods: [], number: ++this.#count };
    const newPod = (node: Machine): Pod => {
      const name = `${plan.name}-${++this.#count}p`;
      return { name, node, boot: null, address: '', isReady: false, markedAt: -Infinity };
    };
    service.plan = plan;
    service.pods = this.#nodes
      .filter(({ name }) => plan.pods.includes(name))
      .map((node) => service.pods.find((it) => it.node === node) ?? newPod(node));
    this.services.set(key, service);
    this.#put('services', key, serviceObject(service));
  }

  /** @param state what the fields depend on, if a function builds them */
  #put(
    plural: string,
    key: string,
    fields: Stored | (() => Stored) | undefined,
    state: unknown = fields,
  ): void {
    if (isDeepStrictEqual(this.#applied.get(`${plural} ${key}`), state)) return;
    this.#applied.set(`${plural} ${key}`, state);
    if (fields === undefined) this.api.delete(plural, key);
    else this.api.apply(plural, key, typeof fields === 'function' ? fields() : fields);
  }
}

function healthPortOf({ plan, number }: Service): number | undefined {
  return plan.policy === 'Local' ? FIRST_HEALTH_PORT + number : undefined;
}

function poolObject(pool: PoolPlan): Stored {
  const addresses = addressesOf(pool);
  return {
    spec: {
      addresses: [`${addresses[0]}-${addresses.at(-1)}`],
      onQuorumLoss: pool.onQuorumLoss,
      ...(pool.interface !== null && { interface: pool.interface }),
      ...(pool.isSelective && { namespaceSelectors: [{ matchLabels: { exposed: 'true' } }] }),
    },
  };
}

function serviceObject(service: Service): Stored {
  const { name, address, pool, policy } = service.plan;
  const annotations = {
    ...(address !== null && { 'holdfast/addresses': address }),
    ...(pool !== null && { 'holdfast/pool': pool }),
  };
  const spec = {
    type: 'LoadBalancer',
    selector: { app: name },
    clusterIPs: [`10.96.0.${service.number}`],
    ports: [{ port: SERVICE_PORT, protocol: 'TCP' }],
    externalTrafficPolicy: policy,
    healthCheckNodePort: healthPortOf(service),
  };
  return { metadata: { annotations }, spec };
}

function sliceObject({ plan, pods }: Service): Stored {
  const labels = {
    'kubernetes.io/service-name': plan.name,
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  const endpoints = pods
    .filter(({ address }) => address !== '')
    .map(({ name, node, address, isReady }) => ({
      addresses: [address],
      nodeName: node.name,
      conditions: { ready: isReady, serving: isReady },
      targetRef: { kind: 'Pod', name, uid: name },
    }));
  const slice = { addressType: 'IPv4', ports: [{ port: 8080, protocol: 'TCP' }], endpoints };
  return { metadata: { labels }, ...slice };
}

function nodeObject({ name }: Machine, isReady: boolean, unschedulable: boolean): Stored {
  const status = {
    addresses: [{ type: 'InternalIP', address: addressOn(0, name) }],
    conditions: [{ type: 'Ready', status: isReady ? 'True' : 'Unknown' }],
    daemonEndpoints: { kubeletEndpoint: { Port: KUBELET_PORT } },
    nodeInfo: { machineID: name },
  };
  return { spec: { unschedulable }, status };
}
