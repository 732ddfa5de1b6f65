/**
 * `connect --mark-dead-pods`: sets the Ready condition of the pods on dead nodes to false, as
 * Kubernetes' node controller does much later. The agent decides which members are dead.
 */

import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { DeadNodeReport } from '../../cluster/kubernetes.ts';
import { type Api, ApiError } from './client.ts';
import { type DeadPodPlan, planDeadPods, summarizePodSlice } from './dead-pod-plan.ts';
import type { ControllerConfig } from './protocol.ts';
import { mirror } from './reflector.ts';
import { sliceResource } from './topology.ts';

const CONCURRENCY = 8;
const PAUSE_MS: Millis = 25;
const RETRY_MS: Millis = 1_000;
const reason = 'NodeUnreachable';

type Pod = DeadPodPlan['pods'][number];

export interface DeadPodsDeps {
  readonly clock: Clock;
  readonly config: () => Pick<ControllerConfig, 'deadNodes'>;
}

export class DeadPods {
  readonly #deps: DeadPodsDeps;
  #changed = Promise.withResolvers<void>();
  /**
   * The UIDs of the pods that have been marked as not ready, by node. A pod is marked only once in
   * an outage. If its kubelet is alive after all and makes the pod ready again, Holdfast thus does
   * not undo that.
   */
  #marked = new Map<string, Set<string>>();
  /** By UID, how often the API server has rejected the update. */
  readonly #failures = new Map<string, number>();
  #nodes: DeadPodPlan['nodes'] = [];
  #error: string | null = null;

  constructor(deps: DeadPodsDeps) {
    this.#deps = deps;
  }

  get error(): string | null {
    return this.#error;
  }

  report(): readonly DeadNodeReport[] {
    return this.#nodes.map((node) => ({
      ...node,
      markedPods: this.#marked.get(node.name)?.size ?? 0,
    }));
  }

  /** To be called when the configuration has changed or the session has closed. */
  wake(): void {
    this.#changed.resolve();
  }

  /** Runs until the controller's session with this API server closes, or a watch fails. */
  async run(api: Api, isOpen: () => boolean): Promise<void> {
    const { clock, config } = this.#deps;
    // Marking pods has its own watch of EndpointSlices, because the allocator's watch lacks two
    // things that it needs: each endpoint's pod, and the slices of headless Services.
    const slices = await mirror(api, {
      ...sliceResource,
      query: {},
      summarize: summarizePodSlice,
    });
    const keepMarked = async (): Promise<void> => {
      while (isOpen()) {
        this.#changed = Promise.withResolvers();
        const { confirmed = [], kubelets = [] } = config().deadNodes ?? {};
        const plan = planDeadPods(new Set(confirmed), kubelets.length, slices.items.values());
        const isDone = await this.#carryOut(api, plan);
        await sleep(clock, this.#error === null ? PAUSE_MS : RETRY_MS);
        if (isDone) await this.#changed.promise;
      }
    };
    await Promise.race([slices.follow(clock, () => this.wake()), keepMarked()]);
  }

  /**
   * Marks only one batch of pods as not ready, so that the next batch is planned from fresh
   * evidence. Returns true if no pod was left to mark.
   */
  async #carryOut(api: Api, { pods, nodes }: DeadPodPlan): Promise<boolean> {
    this.#nodes = nodes;
    this.#marked = new Map(nodes.map(({ name }) => [name, this.#marked.get(name) ?? new Set()]));
    const due = pods.filter(({ node, uid }) => !this.#marked.get(node)?.has(uid));
    // Pods whose update has been rejected go last, so that they cannot fill every batch.
    const order = ({ uid }: Pod): number => this.#failures.get(uid) ?? 0;
    const batch = due.toSorted((a, b) => order(a) - order(b)).slice(0, CONCURRENCY);
    if (due.length === 0) this.#failures.clear();
    const errors = await Promise.all(batch.map((pod) => this.#mark(api, pod)));
    this.#error = errors.find((error) => error !== null) ?? null;
    return due.length === 0;
  }

  /** Returns the error, if any. */
  async #mark(api: Api, { node, namespace, name, uid }: Pod): Promise<string | null> {
    const now = new Date(this.#deps.clock.wallNow()).toISOString();
    const message = `Holdfast cannot reach the node ${node}`;
    const ready = { type: 'Ready', status: 'False', reason, message, lastTransitionTime: now };
    // With the UID, the patch fails if the pod has been replaced by a new one of the same name.
    const patch = { metadata: { uid }, status: { conditions: [ready] } };
    const prefix = `/api/v1/namespaces/${encodeURIComponent(namespace)}`;
    try {
      await api.call('STRATEGIC-PATCH', `${prefix}/pods/${encodeURIComponent(name)}/status`, patch);
    } catch (error) {
      const isGone = error instanceof ApiError && [404, 409, 422].includes(error.status);
      if (!isGone) {
        this.#failures.set(uid, (this.#failures.get(uid) ?? 0) + 1);
        return `cannot mark the pod ${namespace}/${name} as not ready: ${describeError(error)}`;
      }
    }
    this.#marked.get(node)?.add(uid);
    return null;
  }
}
