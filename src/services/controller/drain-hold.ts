/**
 * `holdfast kubernetes connect --hold-drain` makes `kubectl drain` of a control-plane Node wait
 * until the control-plane VIP no longer depends on that Node. A drain ends when each evicted Pod is
 * gone. So the controller keeps an idle Pod with a finalizer on each of these Nodes, and removes
 * the finalizer when the drain may end.
 */
import type { V1Pod, V1PodList } from '@kubernetes/client-node';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { holdNamespace } from './account.ts';
import { type Api, ApiError } from './client.ts';
import type { ControllerConfig } from './protocol.ts';
import type { KubeNode } from './topology.ts';

const finalizer = 'holdfast/drain-hold';
const podsPath = `/api/v1/namespaces/${holdNamespace}/pods`;
const IDLE_POLL_MS: Millis = 5_000;
const DRAIN_POLL_MS: Millis = 1_000;

export interface HoldPod {
  readonly name: string;
  readonly node: string;
  readonly isEvicted: boolean;
}

export interface HoldPlan {
  readonly create: readonly KubeNode[];
  readonly release: readonly HoldPod[];
  /** Names of the Nodes whose drain is waiting. */
  readonly held: readonly string[];
}

type HoldConfig = Pick<ControllerConfig, 'connection' | 'neededIds'>;

export function planHolds(
  { connection, neededIds = [] }: HoldConfig,
  nodes: readonly KubeNode[],
  pods: readonly HoldPod[],
): HoldPlan {
  const staying = nodes.filter(({ isControlPlane, isCordoned }) => isControlPlane && !isCordoned);
  const isHeld = (pod: HoldPod): boolean => {
    const node = nodes.find(({ name }) => name === pod.node);
    const member = connection.memberNodes?.find((each) => each.node === pod.node);
    // If no other Node could take over the control-plane VIP, making the drain wait would not help.
    if (node === undefined || !staying.some((each) => each !== node)) return false;
    if (member === undefined) return false;
    const hasLeaderSeenCordon = !node.isCordoned || member.state === 'cordoned';
    return neededIds.includes(member.id) || !hasLeaderSeenCordon;
  };
  const evicted = pods.filter(({ isEvicted }) => isEvicted);
  return {
    create: staying.filter(({ name }) => !pods.some(({ node }) => node === name)),
    release: evicted.filter((pod) => !isHeld(pod)),
    held: evicted.filter(isHeld).map(({ node }) => node),
  };
}

export class DrainHold {
  readonly #clock: Clock;
  readonly #config: () => HoldConfig;
  #held: readonly string[] = [];
  #error: string | null = null;

  constructor(clock: Clock, config: () => HoldConfig) {
    this.#clock = clock;
    this.#config = config;
  }

  get held(): readonly string[] {
    return this.#held;
  }

  get error(): string | null {
    return this.#error;
  }

  /**
   * Runs until the controller's session with this API server closes. Errors here do not stop the
   * allocation of addresses.
   */
  async run(api: Api, nodes: () => readonly KubeNode[], isOpen: () => boolean): Promise<void> {
    const image = this.#config().connection.drainHoldImage;
    while (image !== undefined && isOpen()) {
      const error = await this.#reconcile(api, nodes, image).then(() => null, describeError);
      if (!isOpen()) return;
      this.#error = error === null ? null : `cannot hold drains: ${error}`;
      const isDraining = nodes().some((node) => node.isControlPlane && node.isCordoned);
      await sleep(this.#clock, isDraining || error !== null ? DRAIN_POLL_MS : IDLE_POLL_MS);
    }
  }

  async #reconcile(api: Api, nodes: () => readonly KubeNode[], image: string): Promise<void> {
    const pods = await listPods(api);
    const { create, release, held } = planHolds(this.#config(), nodes(), pods);
    this.#held = held;
    for (const pod of release) await clearFinalizer(api, pod);
    for (const node of create) {
      await api.call('POST', podsPath, podFor(node, image)).catch(ignore(409));
    }
  }
}

/** Deletes all pods, so that no drain waits for a controller that no longer runs. */
export async function releaseAllHolds(api: Api): Promise<void> {
  for (const pod of await listPods(api)) {
    await clearFinalizer(api, pod);
    await api.call('DELETE', `${podsPath}/${pod.name}`).catch(ignore(404));
  }
}

async function listPods(api: Api): Promise<HoldPod[]> {
  const { items } = await api.call<V1PodList>('GET', podsPath);
  return items
    .filter(({ metadata }) => metadata?.finalizers?.includes(finalizer))
    .map(({ metadata, spec }) => ({
      name: metadata?.name ?? '',
      node: spec?.nodeName ?? '',
      isEvicted: metadata?.deletionTimestamp !== undefined,
    }));
}

async function clearFinalizer(api: Api, { name }: HoldPod): Promise<void> {
  const patch = { metadata: { finalizers: null } };
  await api.call('PATCH', `${podsPath}/${name}`, patch).catch(ignore(404));
}

function ignore(status: number): (error: unknown) => void {
  return (error) => {
    if (!(error instanceof ApiError && error.status === status)) throw error;
  };
}

function podFor({ name, uid }: KubeNode, image: string): V1Pod {
  return {
    metadata: {
      name,
      finalizers: [finalizer],
      // Name the Node as the pod's controller, because `kubectl drain` refuses to evict a pod that
      // has none.
      ownerReferences: [{ apiVersion: 'v1', kind: 'Node', name, uid, controller: true }],
    },
    spec: {
      nodeName: name,
      tolerations: [{ operator: 'Exists' }],
      terminationGracePeriodSeconds: 0,
      automountServiceAccountToken: false,
      enableServiceLinks: false,
      securityContext: {
        runAsNonRoot: true,
        runAsUser: 65_535,
        seccompProfile: { type: 'RuntimeDefault' },
      },
      containers: [
        {
          name: 'pause',
          image,
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } },
        },
      ],
    },
  };
}
