/**
 * The interface between a simulated host and its program: environment, requests and notifications.
 */
import type { Prng } from '../../src/base/prng.ts';
import type { Divergence } from '../../src/cluster/history/own-history.ts';
import type { Standby } from '../../src/cluster/standby/mandates.ts';
import type { MemberNode } from '../../src/cluster/state/kubernetes.ts';
import type { SetAllocations } from '../../src/cluster/state/services.ts';
import type { ClusterState, Member } from '../../src/cluster/state/state.ts';
import type { Message } from '../../src/raft/message.ts';
import type { RawNodeConfig } from '../../src/raft/rawnode.ts';
import type { Index, LeaseView, MemberConfig, NodeId, Timing } from '../../src/raft/types.ts';
import type { SimLogStorage } from './disk.ts';
import type { SimKernelPorts } from './kernel-ports.ts';
import type { SimProcess } from './process.ts';

/** The program under test in one process: wired as the agent does it. */
export interface Brain {
  receive(message: Message): void;
  /** The transport got a snapshot through to `to`, or not. */
  snapshotResult(to: NodeId, ok: boolean): void;
  config(): MemberConfig;
  /** The replicated state as far as it has applied it. */
  state(): ClusterState;
  timing(): Timing;
  /** The members that it reports as having another history. */
  divergedIds(): readonly NodeId[];
  /** A voter with a higher priority than this node, if any. */
  preferred(): NodeId | null;
  /** Whether this leader changes the voters, or is going to once all members have caught up. */
  awaitsPromotion(): boolean;
  /** How far it has applied the log. */
  readonly applied: Index;
  /** Whether an operator's transfer has not been answered yet. */
  readonly isTransferring: boolean;
  /** Whether its transport knows this peer's address. */
  knows(id: NodeId): boolean;
  /** Whether this peer was removed, as far as it knows: its certificate is refused. */
  refuses(id: NodeId): boolean;
  /** Submits one workload command, whose outcome shows in the log. */
  ask(request: Request): void;
  /** Hands the VIP over if it can, then calls `stopped`. */
  stop(stopped: () => void): void;
}

/** What the workload asks of a node; most of them only a leader can grant. */
export type Request =
  /** @param floor the highest log index in any reply when this request started */
  | { readonly type: 'write'; readonly value: string; readonly floor: Index }
  /** @param hops how often it was forwarded to a presumed leader */
  | { readonly type: 'read'; readonly floor: Index; readonly hops: number }
  | { readonly type: 'add'; readonly id: NodeId }
  | { readonly type: 'replace'; readonly id: NodeId; readonly replaces: NodeId }
  /** Without checking the remaining quorum. */
  | { readonly type: 'remove'; readonly id: NodeId }
  /** As `member remove` does it: refused where it would cost the quorum. */
  | { readonly type: 'retire'; readonly id: NodeId }
  | { readonly type: 'promote'; readonly id: NodeId }
  | { readonly type: 'drain'; readonly id: NodeId; readonly draining: boolean }
  | { readonly type: 'move'; readonly id: NodeId; readonly address: string }
  | { readonly type: 'node-hint'; readonly id: NodeId; readonly state: MemberNode['state'] }
  | SetAllocations
  | { readonly type: 'retime'; readonly timing: Timing | 'auto' }
  | { readonly type: 'transfer'; readonly to: NodeId | null };

/** What a process finds on its host when it starts. */
export interface Surroundings {
  readonly id: NodeId;
  readonly clock: SimProcess;
  readonly storage: SimLogStorage;
  readonly kernel: SimKernelPorts;
  readonly rng: Prng;
  readonly standby: Standby | null;
  /** An earlier process has recorded that the log has diverged. */
  readonly isExcluded: boolean;
  /** This member, or another by its report, has another history than the leader. */
  diverged(how: Divergence | 'reported'): void;
  send(message: Message): void;
  /** Called before the lease's side effects are done. */
  leaseIs(lease: LeaseView): void;
  /** Everything up to `index` is applied; `hash` is over the whole state that came of it. */
  applied(index: Index, hash: number): void;
  /** A host was admitted, and receives these members. */
  admitted(id: NodeId, members: readonly Member[]): void;
  answered(request: Request, answer: Answer): void;
  /** The program has hit a fatal error. */
  died(error: unknown): void;
  note(text: string): void;
  /** Counts `what` among the things that this run has covered. */
  exercise(what: string): void;
  /** Receives all events of the core; undefined if tracing is off. */
  readonly trace: RawNodeConfig['trace'];
}

/** What became of a request: the index of a write, the applied index that a read saw. */
export type Answer =
  | { readonly ok: true; readonly index: Index }
  | { readonly ok: false; readonly error: unknown };
