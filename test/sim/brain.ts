/**
 * The program under test in one simulated process: the agent's own member of the cluster, with the
 * VIPs of its host, and what an operator may ask of it.
 */
import { ClusterMember, type ClusterMemberDeps } from '../../src/agent/cluster-member.ts';
import { unreachable } from '../../src/base/assert.ts';
import { describeError } from '../../src/base/errors.ts';
import { promoteMember, removeMember, setMember } from '../../src/cluster/membership/changes.ts';
import { learnersToPromote } from '../../src/cluster/membership/promotion.ts';
import { nextRepair } from '../../src/cluster/membership/repair.ts';
import type { ClusterNode } from '../../src/cluster/node/node.ts';
import type { MemberSetRequest } from '../../src/cluster/operations.ts';
import type { PeerAddress, Transport } from '../../src/cluster/ports.ts';
import type { Spec } from '../../src/cluster/spec/spec.ts';
import { bootstrapSnapshot } from '../../src/cluster/state/bootstrap.ts';
import { decodeState, encodeState } from '../../src/cluster/state/codec.ts';
import type { Command } from '../../src/cluster/state/command.ts';
import { isLeaving, type KubernetesConnection } from '../../src/cluster/state/kubernetes.ts';
import { votes } from '../../src/cluster/state/roles.ts';
import {
  type ClusterState,
  emptyState,
  FORMAT_VERSION,
  type Member,
  memberById,
} from '../../src/cluster/state/state.ts';
import type { TimingLimits } from '../../src/cluster/timing/choice.ts';
import type { ClusterView } from '../../src/cluster/view.ts';
import type { Message } from '../../src/raft/message.ts';
import {
  emptyConfig,
  type Index,
  type MemberConfig,
  type NodeId,
  type Snapshot,
  type Timing,
} from '../../src/raft/types.ts';
import { checkInvariants } from '../conformance/vip-invariants.ts';
import { bytesHash } from './checkers/raft.ts';
import { INTERFACE, macOf, VIP } from './kernel.ts';
import type { Options } from './options.ts';
import type { Brain, Request, Surroundings } from './program.ts';
import { keptPool, pool } from './services.ts';
import { traceLogger } from './trace-logger.ts';

/** Runs are short, so `auto` shortens its timing much sooner than in production. */
const hastyTiming: TimingLimits = { shortenAfterMs: 300, delaysNeeded: 5 };
const TOKEN = 'simtok';
const FOR_EVER_MS = 8.64e15;
const CLUSTER = 'simulated';
const connection: KubernetesConnection = {
  id: CLUSTER,
  tokenHash: '',
  server: '',
  serverName: '',
  caCertificate: '',
  loadBalancerClass: '',
  isDefault: true,
  addsBackends: false,
  apiServers: [],
  nonMemberNodes: [],
};

/** The first log of a cluster whose voters are `first`. */
export function firstSnapshot(first: readonly NodeId[], options: Options): Snapshot {
  const snapshot = bootstrapSnapshot({
    clusterId: CLUSTER,
    clusterName: CLUSTER,
    spec: specWith(options.timing, options),
    founder: { ...facts(first[0] ?? ''), version: '', certExpires: '' },
    tokens: [
      {
        id: TOKEN,
        secretHash: '',
        expiresWallMs: FOR_EVER_MS,
        usesLeft: null,
        description: '',
        revoked: false,
      },
    ],
  });
  const state = decodeState(snapshot.data);
  const [founder] = state.members;
  if (founder === undefined) return snapshot;
  const { priorities, witness } = options.ranks;
  const members = first.map((id, at): Member => {
    const role = id === witness ? 'witness' : 'voter';
    return {
      ...founder,
      ...facts(id),
      macs: [macOf(id)],
      role,
      joinsAs: role,
      priority: priorities[at] ?? 0,
    };
  });
  return {
    meta: { ...snapshot.meta, config: { ...emptyConfig, voters: first } },
    data: encodeState({ ...state, members }),
  };
}

/** An admitted host's initial state: only the members to trust. */
export function joinerLog(members: readonly Member[]): Snapshot {
  return {
    meta: { index: 0, term: 0, config: emptyConfig },
    data: encodeState({ ...emptyState, clusterId: CLUSTER, clusterName: CLUSTER, members }),
  };
}

export class NodeBrain implements Brain, Transport {
  readonly member: ClusterMember;
  /** Stops further components, before and after the member's own. */
  onStop: { first(): void; last(): Promise<void> } | null = null;
  readonly #around: Surroundings;
  readonly #options: Options;
  readonly #node: ClusterNode;
  #peers: ReadonlySet<NodeId> = new Set();
  #state: ClusterState | null = null;
  #transfers = 0;

  /** @param ports replace or add to those of the simulated kernel */
  constructor(around: Surroundings, options: Options, ports: Partial<ClusterMemberDeps> = {}) {
    const { clock, kernel, storage, rng, trace } = around;
    this.#around = around;
    this.#options = options;
    const compaction = { maxEntries: options.compactAfterEntries, maxBytes: 1_000_000 };
    let isExiting = false;
    this.member = new ClusterMember({
      clock,
      storage,
      rng,
      table: kernel,
      fence: kernel,
      link: kernel,
      source: kernel.claims,
      ...(trace === undefined ? {} : { trace }),
      options: {
        selfId: around.id,
        isSpeaker: options.speakerIds?.includes(around.id) === true,
        isExcluded: around.isExcluded,
        compaction,
        timing: hastyTiming,
        holdDown: options.ranks.holdDown,
      },
      config: { interface: null, interfaces: {} },
      transport: this,
      log: traceLogger(around.note),
      balance: () => undefined,
      afterTurn: (callback) => clock.post('immediate', callback),
      yieldToIo: (callback) => clock.post('immediate', callback),
      guarded: (act) => this.#guarded(act),
      onFatal: (error) => {
        isExiting = true;
        around.died(error);
      },
      ...ports,
      onLease: (lease) => {
        around.leaseIs(lease);
        ports.onLease?.(lease);
      },
    });
    // If the kernel refuses to delete a VIP, the agent closes the fence and exits. Its calls that
    // are under way still return, and find the VIP recorded as held. The invariants end with the
    // agent; the simulator's own rules go on checking which hosts answer for the VIP.
    checkInvariants(this.member.vips, (invariant) => {
      if (!isExiting) around.died(new Error(invariant));
    });
    this.#node = this.member.node;
    this.#node.setStandby(around.standby);
    this.member.clean();
    this.#node.onView((view) => this.#observe(view));
    this.#observe(this.#node.view());
    this.member.start();
  }

  get applied(): number {
    return this.#node.view().appliedIndex;
  }

  config(): MemberConfig {
    return this.#node.raftStatus().config;
  }

  timing(): Timing {
    return this.#node.timing().timing;
  }

  preferred(): NodeId | null {
    const { members, kubernetes } = this.#node.view().state;
    const own = members.find(({ id }) => id === this.#around.id)?.priority ?? 0;
    const staying = members.filter(({ id }) => !isLeaving(kubernetes, id));
    return staying.find((it) => it.role === 'voter' && it.priority > own)?.id ?? null;
  }

  awaitsPromotion(): boolean {
    const status = this.#node.raftStatus();
    const peers = status.peers.map((peer) => ({
      ...peer,
      recentlyActive: true,
      state: 'replicate' as const,
      match: status.lastIndex,
      steadyMs: this.#options.repairDelayMs ?? 0,
      eligibility: { eligible: true, reason: '' },
    }));
    const [healthy, state] = [{ ...status, peers }, this.state()];
    if (status.pendingConfChange || nextRepair(healthy, state, 0) !== null) return true;
    return learnersToPromote(healthy, state).length > 0;
  }

  state(): ClusterState {
    return this.#node.view().state;
  }

  knows(id: NodeId): boolean {
    return this.#peers.has(id);
  }

  refuses(id: NodeId): boolean {
    return this.#node.view().state.removedIds.includes(id);
  }

  receive(message: Message): void {
    this.#node.receive(message);
    if (this.divergedIds().length > 0) this.#around.diverged('reported');
  }

  divergedIds(): readonly NodeId[] {
    return this.#node.otherHistories().diverged.map(({ id }) => id);
  }

  snapshotResult(to: NodeId, ok: boolean): void {
    this.#node.reportSnapshot(to, ok);
  }

  get isTransferring(): boolean {
    return this.#transfers > 0;
  }

  ask(request: Request): void {
    const { answered, note } = this.#around;
    this.#grant(request).then(
      (index) => answered(request, { ok: true, index }),
      (error: unknown) => {
        const isChange = request.type !== 'write' && request.type !== 'read';
        if (isChange) note(`${request.type} refused: ${describeError(error)}`);
        answered(request, { ok: false, error });
      },
    );
  }

  stop(stopped: () => void): void {
    const end = (): void => {
      this.member.vips.retire();
      this.member.vips.stop();
      stopped();
    };
    this.onStop?.first();
    this.member.stopMonitoring();
    this.member.grants
      .leave()
      .then(() => this.#node.stop().then(this.onStop?.last))
      .then(end)
      .catch((error: unknown) => this.#around.died(error));
  }

  send(message: Message): void {
    if (message.type === 'divergence') this.#around.diverged('reported');
    this.#around.send(message);
  }

  setPeers(peers: readonly PeerAddress[]): void {
    this.#peers = new Set(peers.map((peer) => peer.id));
  }

  /** An uncaught error in a promise continuation ends the process, as in Node. */
  #guarded(act: () => void): void {
    try {
      act();
    } catch (error) {
      this.#around.died(error);
    }
  }

  #observe(view: ClusterView): void {
    if (view.divergence !== undefined) this.#around.diverged(view.divergence);
    if (view.state === this.#state) return;
    const voters = this.#state?.members.filter(votes) ?? [];
    if (voters.some(({ id }) => memberById(view.state, id)?.role === 'learner')) {
      this.#around.exercise('demotion');
    }
    this.#state = view.state;
    this.#around.applied(view.appliedIndex, bytesHash(encodeState(view.state)));
  }

  async #grant(request: Request): Promise<Index> {
    switch (request.type) {
      case 'write':
        return this.#propose({
          type: 'update-member',
          ...facts(this.#around.id),
          version: request.value,
          formatVersion: FORMAT_VERSION,
          certExpires: '',
          macs: [macOf(this.#around.id)],
        });
      case 'read':
        await this.#node.confirmRead();
        return this.#node.view().appliedIndex;
      case 'add':
        return this.#admit(request.id);
      case 'replace':
        return this.#admit(request.id, request.replaces);
      case 'retire':
        await removeMember(this.#node, { name: request.id, force: false });
        return 0;
      case 'promote':
        await promoteMember(this.#node, request.id);
        return 0;
      case 'drain':
        return this.#set(request.id, { draining: request.draining });
      case 'move':
        return this.#set(request.id, { address: request.address });
      case 'remove':
        return this.#propose({ type: 'remove-member', id: request.id });
      case 'node-hint':
        return this.#hint(request);
      case 'set-allocations':
        return this.#propose(request);
      case 'retime':
        return this.#propose({
          type: 'set-spec',
          spec: specWith(request.timing, this.#options),
          expectedRevision: null,
        });
      case 'transfer':
        this.#transfers++;
        await this.#node.transfer(request.to).finally(() => this.#transfers--);
        return 0;
      default:
        return unreachable(request);
    }
  }

  async #propose(command: Command): Promise<Index> {
    return (await this.#node.propose(command)).index;
  }

  #hint({ id, state }: Extract<Request, { type: 'node-hint' }>): Promise<Index> {
    const others = this.state().kubernetes?.memberNodes?.filter((each) => each.id !== id) ?? [];
    const memberNodes = [...others, { id, node: id, state }];
    const hold = this.#options.nodes % 2 === 1 && { drainHoldImage: 'pause' };
    return this.#propose({
      type: 'set-kubernetes',
      connection: { ...connection, ...hold, memberNodes },
      expectedId: '',
    });
  }

  async #set(
    name: NodeId,
    decided: Partial<Pick<MemberSetRequest, 'address' | 'draining'>>,
  ): Promise<Index> {
    const nothing = { priority: null, address: null, draining: null, force: false };
    await setMember(this.#node, { ...nothing, name, ...decided });
    return 0;
  }

  async #admit(id: NodeId, replaces?: NodeId): Promise<Index> {
    const index = await this.#propose({
      type: 'add-member',
      ...facts(id),
      ...(replaces === undefined ? {} : { replaces }),
      joinsAs: id === this.#options.ranks.witness ? 'witness' : 'voter',
      version: '',
      formatVersion: FORMAT_VERSION,
      certExpires: '',
      tokenId: TOKEN,
      nowWallMs: this.#around.clock.wallNow(),
    });
    this.#around.admitted(id, this.#node.view().state.members);
    const priority = this.#options.ranks.priorities[Number(id.slice(1)) - 1] ?? 0;
    if (priority === 0) return index;
    return this.#propose({ type: 'set-member', id, priority, address: null, draining: null });
  }
}

function facts(id: NodeId): Pick<Member, 'id' | 'name' | 'address' | 'publicKeyHash'> {
  return { id, name: id, address: `${id}:7443`, publicKeyHash: `key-${id}` };
}

function specWith(
  timing: Spec['timing'],
  { hasServices, keepsVips, repairDelayMs }: Options,
): Spec {
  return {
    timing,
    vips: [{ address: VIP, interface: INTERFACE, onConflict: 'defend' }],
    frontends: [],
    ...(hasServices && { pools: keepsVips ? [pool, keptPool] : [pool] }),
    ...(repairDelayMs !== null && { memberRepair: { enabled: true, delayMs: repairDelayMs } }),
  };
}
