/** The steps that `migrate run` adds for an old tool that runs in Kubernetes. */

import { resolve } from 'node:path';
import type { V1EndpointSlice, V1Node } from '@kubernetes/client-node';
import type { Millis } from '../../../base/clock.ts';
import { describeError } from '../../../base/errors.ts';
import { abridged } from '../../../base/words.ts';
import { applyEditBy } from '../../../cli-common/spec-change.ts';
import { hostOf } from '../../../cluster/assign.ts';
import { type RoutingSpec, usesRouting } from '../../../cluster/spec/routing.ts';
import type { MemberHost } from '../../../services/controller/protocol.ts';
import {
  type KubeNode,
  nonMember,
  summarizeNode,
  summarizeSlice,
  Topology,
} from '../../../services/controller/topology.ts';
import type { Installation } from '../../kube-vip.ts';
import { type Field, namespaceOf, objectName } from '../../kubernetes/manifest.ts';
import type { Plan } from '../../plan.ts';
import type { MigrationRecord } from '../../record.ts';
import { hasTaken, type MigrationDeps, readStatus, refusal, waitUntil } from '../deps.ts';
import type { FoundTools } from '../old-tools.ts';
import type { KeptService } from './adoption.ts';
import { ClusterApi } from './api.ts';
import type { Inventory } from './inspect.ts';
import { identityOf, writableLease } from './lease-lookup.ts';
import { checkOwner } from './owner.ts';
import { withRouting } from './pool-edits.ts';
import {
  adoptServices,
  announceServices,
  checkServices,
  poolNames,
  removeLeftovers,
  type ServiceMove,
  servesPools,
  servesVipServices,
} from './service-takeover.ts';
import {
  belongsTo,
  isSuspended,
  pathOf,
  podsOf,
  requireSuspended,
  runningPods,
  setSuspended,
} from './workloads.ts';

/** How long to wait for the old tool's pods to end: twice a pod's default grace period. */
const PODS_END_WITHIN_MS: Millis = 60_000;

interface Request {
  readonly tools: FoundTools;
  readonly plan: Plan;
  readonly kubeconfig: string;
}

interface Situation extends Inventory {
  readonly api: ClusterApi;
  readonly installation: Installation | undefined;
  readonly routing: RoutingSpec;
  /** The name of this host's Kubernetes Node. */
  readonly node: string | undefined;
  /** The pools and Services that Holdfast takes over. Null if the old tool has neither. */
  readonly move: ServiceMove | null;
  /** Whether Holdfast already serves the old tool's Services, because an earlier run moved them. */
  readonly isServed: boolean;
}

export interface ServicesTaken {
  /** The Services that Holdfast serves on their former addresses. */
  readonly count: number;
  /**
   * The other nodes on which kube-vip still runs. Holdfast takes the Services over only once
   * kube-vip has stopped on all of them.
   */
  readonly waitingFor: readonly string[];
}

export class KubernetesTakeover {
  readonly record: Pick<MigrationRecord, 'lease' | 'kubernetes'>;
  readonly #deps: MigrationDeps;
  readonly #situation: Situation;
  #isAdopted = false;

  private constructor(
    deps: MigrationDeps,
    situation: Situation,
    record: KubernetesTakeover['record'],
  ) {
    this.#deps = deps;
    this.#situation = situation;
    this.record = record;
  }

  /**
   * Checks the Kubernetes cluster, and changes nothing. Returns null if the old tool does not run
   * in Kubernetes.
   */
  static async open(deps: MigrationDeps, request: Request): Promise<KubernetesTakeover | null> {
    const { tools, plan } = request;
    if (!tools.kubeVip?.installation && !tools.metalLb) return null;
    const situation = await situationOf(deps, request);
    const { api, installation, workloads, node, move, isServed } = situation;
    const kubeconfig = resolve(request.kubeconfig);
    const lease =
      installation && tools.kubeVip?.lease
        ? {
            ...(await writableLease(deps.clock, api, installation, workloads[0])),
            kubeconfig,
            identity: identityOf(installation, node),
          }
        : null;
    const kubernetes = {
      kubeconfig,
      workloads: workloads.map(pathOf),
      ...poolNames(move?.old.pools),
      isRouted: usesRouting(plan.spec),
      wasConnected: !isServed && (await deps.agent.kubernetesStatus()).connected,
    };
    return new KubernetesTakeover(deps, situation, { lease, kubernetes });
  }

  /**
   * Whether this run changes the Kubernetes cluster, by moving the Services or suspending the old
   * tool's workloads. If it does, those changes must be undone should the run fail.
   */
  get changesCluster(): boolean {
    const { move, isServed, workloads } = this.#situation;
    return move === null ? !workloads.every(isSuspended) : !isServed;
  }

  async beforeStop(): Promise<void> {
    const { node, isServed } = this.#situation;
    if (!isServed && (await this.#staticPodNodes()).every((each) => each === node))
      await this.#adopt();
  }

  /**
   * Runs after the command that stops the old tool on this host. That command at most removes a
   * manifest file, which does not end a DaemonSet. So this method suspends the old tool's
   * workloads, waits for their pods to end, and then takes over the Services.
   */
  async afterStop(): Promise<ServicesTaken | undefined> {
    const { api, workloads, move, isServed, installation, routing } = this.#situation;
    if (installation?.isStaticPod && routing.bgp)
      await applyEditBy(this.#deps.agent, { yes: true }, (spec) => withRouting(spec, routing));
    await setSuspended(this.#deps, api, workloads.map(pathOf), true);
    const waitingFor = await this.#waitForPods();
    if (move === null) return undefined;
    await removeLeftovers(this.#deps, move);
    if (!isServed) {
      if (waitingFor.length > 0) return { count: 0, waitingFor };
      await this.#adopt();
      await announceServices(this.#deps, move);
    }
    return { count: move.services.length, waitingFor: [] };
  }

  verify(): Promise<void> {
    return requireSuspended(this.#situation.api, this.#situation.workloads.map(pathOf));
  }

  async #adopt(): Promise<void> {
    const { move } = this.#situation;
    if (move !== null && !this.#isAdopted) await adoptServices(this.#deps, move);
    this.#isAdopted = true;
  }

  /**
   * Waits until the pods of the old tool's workloads have ended, and this node's static pod too.
   * Returns the other nodes that still run kube-vip's static pod.
   */
  async #waitForPods(): Promise<readonly string[]> {
    const { api, workloads, node } = this.#situation;
    let staticPods: readonly string[] = [];
    let problem = '';
    const haveEnded = async (): Promise<boolean> => {
      try {
        const pods = await Promise.all(workloads.map((each) => podsOf(api, each)));
        staticPods = await this.#staticPodNodes();
        const left = [...this.#nodesOf(pods.flat()), ...staticPods.filter((each) => each === node)];
        problem = `the old tool still has pods on ${abridged(left)}`;
        return left.length === 0;
      } catch (error) {
        // The Kubernetes API is unreachable while a routed VIP changes hands. An error therefore
        // does not end the wait, and the pods are listed again.
        problem = describeError(error);
        return false;
      }
    };
    await waitUntil(this.#deps.clock, haveEnded, {
      withinMs: PODS_END_WITHIN_MS,
      everyMs: 200,
      problem: () => problem,
      hint: 'check the kubelets, and whatever deploys the old tool',
    });
    return staticPods;
  }

  async #staticPodNodes(): Promise<readonly string[]> {
    const { api, installation, move } = this.#situation;
    if (!installation?.isStaticPod || move === null) return [];
    const pods = await runningPods(api, namespaceOf(installation.object) || 'default');
    return this.#nodesOf(pods.filter((pod) => belongsTo(installation, pod)));
  }

  /**
   * The names of the nodes that run these pods. A node that is down is left out, because its pods
   * stay in the API indefinitely.
   */
  #nodesOf(pods: readonly Field[]): string[] {
    const names = new Set(pods.map((pod) => pod.at('spec', 'nodeName').text));
    const isDown = (node: Field): boolean =>
      node
        .at('status', 'conditions')
        .items.some(
          (each) => each.at('type').text === 'Ready' && each.at('status').text === 'Unknown',
        );
    return this.#situation.nodes
      .filter((node) => !isDown(node))
      .map(objectName)
      .filter((name) => names.has(name));
  }
}

/**
 * If kube-vip is a static pod, its manifest names the BGP peers of this host only. In that case,
 * this function limits the planned peers to this host. Each other host adds its own peers when
 * `migrate run` runs there.
 */
export async function withOwnPeers<T extends Request>(deps: MigrationDeps, request: T): Promise<T> {
  const { plan, tools } = request;
  if (plan.spec.bgp === undefined || !tools.kubeVip?.installation?.isStaticPod) return request;
  const hosts = [(await readStatus(deps)).self.name];
  const bgp = { peers: plan.spec.bgp.peers.map((peer) => ({ ...peer, hosts })) };
  return { ...request, plan: { ...plan, spec: { ...plan.spec, bgp } } };
}

async function situationOf(
  deps: MigrationDeps,
  { tools, plan, kubeconfig }: Request,
): Promise<Situation> {
  const api = await ClusterApi.open(deps.clock, kubeconfig);
  await checkOwner(deps, api, kubeconfig);
  const installation = tools.kubeVip?.installation;
  // If kube-vip is a static pod that serves no Services, the kubeconfig needs access only to its
  // Lease. A failure to list the Nodes is therefore ignored.
  const inventory = tools.inventory ?? {
    workloads: [],
    services: [],
    nodes: await api.list('Node', '/api/v1/nodes').catch(() => []),
  };
  const { services, workloads } = inventory;
  const old = (tools.kubeVip ?? tools.metalLb)?.services;
  const move =
    old && old.pools.length + services.length > 0
      ? { old, services, kubeconfig, routing: plan.spec }
      : null;
  const vips = plan.spec.vips.map(({ address }) => address);
  if (move === null && vips.length === 0)
    throw refusal(
      'the old tool has no VIP and no pool to migrate',
      'check the file and --kubeconfig',
    );
  const isServed =
    (await servesPools(deps, poolNames(old?.pools))) &&
    (await servesVipServices(deps, services, vips));
  const status = await readStatus(deps);
  if (!installation?.isStaticPod && workloads.length === 0 && !(isServed && hasTaken(status, vips)))
    throw refusal(
      'the cluster has no DaemonSet of the old tool',
      'nothing was changed; check the file and --kubeconfig',
    );
  const members = status.members
    .filter(({ role }) => role !== 'witness')
    .map(({ id, name, address }) => ({ id, name, address: hostOf(address), isBackend: false }));
  const nodes = inventory.nodes.map(({ value }) => summarizeNode(value as V1Node));
  const node = new Topology(members, nodes, []).nodeOf(status.self.name);
  if (move !== null && !isServed) {
    if (installation?.isStaticPod && node === undefined)
      throw refusal(`no Node has the name or address of ${status.self.name}`, 'check --kubeconfig');
    await checkServices(deps, move);
    await requireLocalEndpoints(api, services, members, nodes);
  }
  return { ...inventory, api, installation, move, isServed, node, routing: plan.spec };
}

/**
 * Refuses the migration if a `Local` Service has pods only on nodes that are not Holdfast members.
 * The old tool runs on every node, and so can serve such a Service. In Holdfast only members can
 * hold its address, and none of them would have a pod to send the clients to.
 */
async function requireLocalEndpoints(
  api: ClusterApi,
  services: readonly KeptService[],
  members: readonly MemberHost[],
  nodes: readonly KubeNode[],
): Promise<void> {
  const local = services.filter(({ localPods }) => localPods !== null);
  if (local.length === 0) return;
  const slices = await api.list('EndpointSlice', '/apis/discovery.k8s.io/v1/endpointslices');
  const topology = new Topology(
    members,
    nodes,
    slices.flatMap(({ value }) => summarizeSlice(value as V1EndpointSlice) ?? []),
  );
  const unserved = local.filter(({ key, ingress }) =>
    ingress.some((address) => topology.membersWithEndpoint(key, address).includes(nonMember)),
  );
  if (unserved.length === 0) return;
  throw refusal(
    `no member has an endpoint of ${abridged(unserved.map(({ key }) => key))}`,
    'externalTrafficPolicy is Local, so first join the nodes of these pods as speakers',
  );
}
