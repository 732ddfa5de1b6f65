/**
 * The leader's part while a node is down. It sends every live member that is a Kubernetes Node a
 * plan, which names the dead node, the endpoints to avoid and the connections to reset. It sends
 * the plans at each change, and then regularly, because they expire on the members.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { printable } from '../../base/words.ts';
import {
  type AvoidNodesReply,
  MAX_PLAN_ITEMS,
  type MemberKubelet,
  type NodePlan,
} from '../../cluster/avoidance.ts';
import type { NodeAddresses } from './endpoint-map.ts';
import { isDown } from './node-watch.ts';
import type { Suspect } from './planner.ts';

const REPEAT_MS: Millis = 2_000;
const RETRY_MS: Millis = 250;
const MAX_PROBLEM_CHARS = 300;

export interface CoordinatorDeps {
  readonly clock: Clock;
  readonly send: (memberId: string, plans: readonly NodePlan[]) => Promise<AvoidNodesReply>;
  /** Called when {@link Coordinator.problem} may have changed. */
  readonly onChange: () => void;
}

export interface CoordinatorInput {
  readonly suspects: readonly Suspect[];
  /** The nodes whose established connections may be reset. */
  readonly resetNodes: readonly string[];
  /**
   * Whether `--mark-dead-pods` is set. With that flag, the connections to the pods on `resetNodes`
   * are reset, except those to a Service's last endpoints. Without it, connections are reset only
   * if Kubernetes has already withdrawn their endpoint from its Service.
   */
  readonly marksPods: boolean;
  /** The other members that the leader hears. */
  readonly members: readonly MemberKubelet[];
}

interface Delivery {
  /** The plans last sent to the member, which may or may not have arrived. */
  plans: readonly NodePlan[];
  dueAt: Millis;
  isPending: boolean;
  problem: string;
  failures: number;
}

export class Coordinator {
  readonly #deps: CoordinatorDeps;
  #plans: readonly NodePlan[] = [];
  /**
   * The state of sending plans to each member, by node name. A member has an entry from its first
   * plan until it is sent an empty list, which tells it that no node is down any more.
   */
  readonly #deliveries = new Map<string, Delivery>();

  constructor(deps: CoordinatorDeps) {
    this.#deps = deps;
  }

  /**
   * The current plans. The same array is returned until they change, so callers can compare by
   * identity.
   */
  get plans(): readonly NodePlan[] {
    return this.#plans;
  }

  /** Why some other member cannot avoid all dead endpoints; empty if all members can. */
  get problem(): string {
    const problems = [...this.#deliveries]
      .filter(([, { problem }]) => problem !== '')
      .map(([node, { problem }]) => `on ${node}, ${printable(problem, MAX_PROBLEM_CHARS)}`);
    return problems.sort()[0] ?? '';
  }

  /**
   * Call at each change of the input, and several times a second while any node is suspected of
   * being dead.
   */
  update({ suspects, resetNodes, marksPods, members }: CoordinatorInput): void {
    const share = Math.floor(MAX_PLAN_ITEMS / Math.max(1, resetNodes.length));
    const plans = suspects.filter(isDown).flatMap((suspect): NodePlan | [] => {
      const { node, address, port } = suspect.kubelet;
      const reset = resetNodes.includes(node) ? resetsOf(suspect, marksPods) : undefined;
      if (!suspect.affectsClients && reset === undefined) return [];
      return {
        node,
        address,
        port,
        avoided: suspect.avoided,
        resetPods: reset?.pods.slice(0, share) ?? [],
        resetHosts: reset?.hosts.slice(0, share) ?? [],
      };
    });
    if (!sameData(plans, this.#plans)) this.#plans = plans;
    for (const node of this.#deliveries.keys())
      if (!members.some((it) => it.node === node)) this.#deliveries.delete(node);
    for (const { id, node } of members) this.#deliver(id, node);
  }

  /**
   * Stops sending plans, but does not cancel them. The members follow them until they expire, so
   * the next leader can renew them without a gap.
   */
  stop(): void {
    this.#plans = [];
    this.#deliveries.clear();
  }

  #deliver(id: string, node: string): void {
    const { clock, send, onChange } = this.#deps;
    const plans = this.#plans;
    const known = this.#deliveries.get(node);
    if (known === undefined && plans.length === 0) return;
    if (known?.isPending || (known?.plans === plans && clock.now() < known.dueAt)) return;
    const delivery = known ?? { plans, dueAt: 0, isPending: true, problem: '', failures: 0 };
    delivery.plans = plans;
    delivery.isPending = true;
    this.#deliveries.set(node, delivery);
    const finish = (problem: string, pauseMs: Millis): void => {
      const hasChanged = problem !== delivery.problem;
      delivery.problem = problem;
      delivery.isPending = false;
      delivery.dueAt = clock.now() + pauseMs;
      // An empty list is sent only once. If it does not arrive, the member's plans expire anyway.
      if (plans.length === 0) this.#deliveries.delete(node);
      if (hasChanged) onChange();
    };
    send(id, plans).then(
      ({ problem }) => {
        delivery.failures = 0;
        finish(problem, REPEAT_MS);
      },
      // The first two failures are not reported, because they are normal after an election. A
      // member refuses plans from a new leader until it has heard of that leader, which takes only
      // a moment.
      (error: unknown) => {
        delivery.failures++;
        finish(delivery.failures > 2 ? describeError(error) : '', RETRY_MS);
      },
    );
  }
}

function resetsOf(
  { addresses }: Suspect,
  marksPods: boolean,
): Pick<NodeAddresses, 'pods' | 'hosts'> | undefined {
  if (marksPods) return addresses?.sparesHosts ? { ...addresses, hosts: [] } : addresses;
  if (addresses?.withdrawn === undefined) return undefined;
  const { withdrawn, hosts } = addresses;
  return {
    pods: withdrawn.filter((it) => !hosts.includes(it)),
    hosts: withdrawn.filter((it) => hosts.includes(it)),
  };
}
