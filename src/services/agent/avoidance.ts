/**
 * Connects the parts of services/avoidance to the cluster: every member enforces plans, every voter
 * stores the endpoint map, and the leader coordinates. Idle until a node is unreachable, apart from
 * passing the map on when it changes.
 */
import { OperatingError } from '../../base/errors.ts';
import type {
  AvoidanceOperations,
  AvoidanceReport,
  AvoidNodesReply,
  AvoidNodesRequest,
  DeadNodesView,
  MemberKubelet,
  SharedEndpoints,
} from '../../cluster/avoidance.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { clusterFormatVersion, MAX_MEMBERS, MAX_SPEAKERS } from '../../cluster/state/state.ts';
import { Coordinator } from '../avoidance/coordinator.ts';
import { Enforcer, type EnforcerDeps } from '../avoidance/enforcer.ts';
import { MapStore } from '../avoidance/map-store.ts';

export interface NodeAvoidanceDeps extends EnforcerDeps {
  readonly node: Pick<ClusterNode, 'view'>;
  readonly operationsOf: (id: string) => AvoidanceOperations;
}

/** What the leader knows at one moment. */
export interface Leading {
  readonly nodes: DeadNodesView;
  /** The members that the leader does not hear. */
  readonly silentIds: ReadonlySet<string>;
  readonly isControllerRunning: boolean;
}

export class NodeAvoidance implements AvoidanceOperations {
  readonly #deps: NodeAvoidanceDeps;
  readonly #store: MapStore;
  readonly #coordinator: Coordinator;
  readonly #enforcer: Enforcer;

  constructor(deps: NodeAvoidanceDeps, onChange: () => void) {
    this.#deps = deps;
    const { clock, node, operationsOf } = deps;
    const selfId = (): string => node.view().selfId;
    this.#enforcer = new Enforcer(deps);
    this.#store = new MapStore({
      clock,
      send: (id, copy) => operationsOf(id).shareEndpoints({ ...copy, nodeId: selfId() }),
    });
    this.#coordinator = new Coordinator({
      clock,
      onChange,
      send: (id, plans) =>
        (id === selfId() ? this : operationsOf(id)).avoidNodes({ nodeId: selfId(), plans }),
    });
  }

  /** Those that the previous leader watched. */
  get kubelets(): readonly MemberKubelet[] {
    return this.#store.kubelets;
  }

  /** @param map from this leader's controller; null if it is too large */
  setMap(map: Uint8Array | null, kubelets: readonly MemberKubelet[]): void {
    this.#store.set(map && { map, kubelets });
  }

  setKubelets(kubelets: readonly MemberKubelet[]): void {
    this.setMap(this.#store.map, kubelets);
  }

  /** Call several times a second on the leader, and with null when it stops leading. */
  lead(leading: Leading | null): void {
    const { state, selfId } = this.#deps.node.view();
    const { kubernetes } = state;
    const [avoids, resets] = [!kubernetes?.ignoresDeadNodes, kubernetes?.marksDeadPods === true];
    if (leading === null || !(avoids || resets) || clusterFormatVersion(state) < 11) {
      this.#coordinator.stop();
      return;
    }
    const { nodes, silentIds, isControllerRunning } = leading;
    if (isControllerRunning) {
      const voters = state.members.filter(
        ({ id, joinsAs }) => joinsAs === 'voter' && id !== selfId,
      );
      this.#store.share(voters.flatMap(({ id }) => (silentIds.has(id) ? [] : id)));
    }
    this.#coordinator.update({ nodes, map: this.#store.map, avoids, resets });
  }

  report(): AvoidanceReport {
    return this.#coordinator.report();
  }

  stop(): void {
    this.#coordinator.stop();
    this.#enforcer.stop();
  }

  async shareEndpoints({ nodeId, map, kubelets }: SharedEndpoints): Promise<void> {
    this.#requireLeader(nodeId);
    // A copy, because the bytes are a view of a larger buffer.
    this.setMap(Uint8Array.from(map), kubelets.slice(0, 2 * (MAX_MEMBERS + MAX_SPEAKERS)));
  }

  async avoidNodes({ nodeId, plans }: AvoidNodesRequest): Promise<AvoidNodesReply> {
    this.#requireLeader(nodeId);
    return this.#enforcer.set(plans);
  }

  #requireLeader(senderId: string): void {
    if (this.#deps.node.view().leader === senderId) return;
    throw new OperatingError({
      code: 'permission-denied',
      message: 'only the leader may make this request',
    });
  }
}
