/**
 * The leader's part while a node is dead: it derives the plans from the endpoint map and sends them
 * to every live member that is a Node, at each change and then regularly, because they expire.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import type {
  AvoidanceReport,
  AvoidNodesReply,
  DeadNodesView,
  NodePlan,
} from '../../cluster/avoidance.ts';
import { decodeMap } from './map-codec.ts';
import { type Planned, planAvoidance } from './plan.ts';

const REPEAT_MS: Millis = 2_000;
const RETRY_MS: Millis = 250;
/** A shorter outage may be a brief partition, which TCP connections survive. */
const RESET_AFTER_MS: Millis = 5_000;

export interface CoordinatorDeps {
  readonly clock: Clock;
  readonly send: (memberId: string, plans: readonly NodePlan[]) => Promise<AvoidNodesReply>;
  /** The report may have changed. */
  readonly onChange: () => void;
}

export interface CoordinatorInput {
  readonly nodes: DeadNodesView;
  readonly map: Uint8Array | null;
  readonly avoids: boolean;
  readonly resets: boolean;
}

interface Delivery {
  /** What the member may have. */
  plans: readonly NodePlan[];
  dueAt: Millis;
  isPending: boolean;
  problem: string;
  failures: number;
}

const nothing: Planned = { plans: [], keptServices: new Map() };

export class Coordinator {
  readonly #deps: CoordinatorDeps;
  /** By node. */
  #deadSince: ReadonlyMap<string, Millis> = new Map();
  #basis: { readonly map: Uint8Array | null; readonly rest: unknown } | null = null;
  #planned = nothing;
  /** By node, for the members that have a plan or are about to lose it. */
  readonly #deliveries = new Map<string, Delivery>();

  constructor(deps: CoordinatorDeps) {
    this.#deps = deps;
  }

  /** Call at each change of the input, and several times a second while a node is unreachable. */
  update(input: CoordinatorInput): void {
    const { kubelets, silent, unreachable } = input.nodes;
    if (unreachable.length === 0 && this.#basis === null && this.#deliveries.size === 0) return;
    this.#plan(input);
    const live = kubelets.filter(({ node }) => !silent.includes(node));
    for (const node of this.#deliveries.keys())
      if (!live.some((it) => it.node === node)) this.#deliveries.delete(node);
    for (const { id, node } of live) this.#deliver(id, node);
  }

  /** The plans stay on the members until they expire, so that the next leader can renew them. */
  stop(): void {
    this.#deadSince = new Map();
    this.#basis = null;
    this.#planned = nothing;
    this.#deliveries.clear();
  }

  report(): AvoidanceReport {
    const problems = [...this.#deliveries]
      .filter(([, { problem }]) => problem !== '')
      .map(([node, { problem }]) => `on ${node}, ${problem}`);
    const lacksMap = this.#basis?.map === null;
    return {
      problem: lacksMap ? 'the leader has no list of the endpoints' : (problems.sort()[0] ?? ''),
      keptServices: Object.fromEntries(this.#planned.keptServices),
    };
  }

  #plan({ nodes, map, avoids, resets }: CoordinatorInput): void {
    const now = this.#deps.clock.now();
    this.#deadSince = new Map(nodes.dead.map((node) => [node, this.#deadSince.get(node) ?? now]));
    // That many failures at once point to the voters' own network rather than to the nodes.
    const isMost = 2 * nodes.dead.length > nodes.kubelets.length;
    const resetNodes = [...this.#deadSince].flatMap(([node, since]) =>
      resets && !isMost && now - since >= RESET_AFTER_MS ? node : [],
    );
    const kubelets = nodes.kubelets.filter(({ node }) => nodes.unreachable.includes(node));
    const rest = { kubelets, avoids, resetNodes };
    if (this.#basis?.map === map && sameData(this.#basis.rest, rest)) return;
    const isNeeded = kubelets.length > 0;
    this.#basis = isNeeded ? { map, rest } : null;
    const planned = isNeeded && map ? planAvoidance({ ...rest, map: decodeMap(map) }) : nothing;
    const { plans } = this.#planned;
    this.#planned = sameData(planned.plans, plans) ? { ...planned, plans } : planned;
    this.#deps.onChange();
  }

  #deliver(id: string, node: string): void {
    const { clock, send, onChange } = this.#deps;
    const { plans } = this.#planned;
    const known = this.#deliveries.get(node);
    if (known === undefined && plans.length === 0) return;
    if (known?.isPending || (known?.plans === plans && clock.now() < known.dueAt)) return;
    const delivery = known ?? { plans, dueAt: 0, isPending: true, problem: '', failures: 0 };
    Object.assign(delivery, { plans, isPending: true });
    this.#deliveries.set(node, delivery);
    const finish = (problem: string, pauseMs: Millis): void => {
      const hasChanged = problem !== delivery.problem;
      Object.assign(delivery, { problem, isPending: false, dueAt: clock.now() + pauseMs });
      // Plans that cannot be withdrawn expire.
      if (plans.length === 0) this.#deliveries.delete(node);
      if (hasChanged) onChange();
    };
    send(id, plans).then(
      ({ problem }) => {
        delivery.failures = 0;
        finish(problem, REPEAT_MS);
      },
      // A member refuses a leader that it has not heard of yet, which is over in a moment.
      (error: unknown) => finish(++delivery.failures > 2 ? describeError(error) : '', RETRY_MS),
    );
  }
}
