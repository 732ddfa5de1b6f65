/** A snapshot of the core's state, for `status`, metrics and the choice of a successor. */
import type { Core } from './core.ts';
import type { Progress, ProgressState } from './log/progress.ts';
import { hasPendingConfChange } from './membership/membership.ts';
import { maxSteadyAckGap } from './roles/leader.ts';
import type { Eligibility, Index, MemberConfig, Millis, NodeId, Role, Term } from './types.ts';

export interface PeerStatus {
  readonly id: NodeId;
  readonly match: Index;
  readonly next: Index;
  readonly state: ProgressState;
  readonly isLearner: boolean;
  /** Whether it has replied within the last `timing.promiseMs`. */
  readonly recentlyActive: boolean;
  /** Time since its last heartbeat ack; null for none in this term. */
  readonly lastAckMs: Millis | null;
  /**
   * How long the member has been silent. This equals `lastAckMs` if the member has sent an ack in
   * this term. If it has not, the time counts from this leader's first heartbeat to the member.
   */
  readonly silentMs: Millis;
  /** For how long the member's acks have come often enough that a lease could depend on them. */
  readonly steadyMs: Millis;
  readonly eligibility: Eligibility | null;
}

export interface RaftStatus {
  readonly id: NodeId;
  readonly term: Term;
  readonly vote: NodeId | null;
  readonly role: Role;
  readonly leader: NodeId | null;
  readonly commit: Index;
  /** The last index that was handed out to be applied. */
  readonly applied: Index;
  readonly firstIndex: Index;
  readonly lastIndex: Index;
  readonly config: MemberConfig;
  readonly promiseRemainingMs: Millis;
  readonly leaseRemainingMs: Millis;
  readonly transferTarget: NodeId | null;
  /**
   * Whether a membership change is still under way: either it has not been applied, or the commit
   * index that covers it is not on disk yet.
   */
  readonly pendingConfChange: boolean;
  /** The other members, sorted by ID. Empty unless this node is leader. */
  readonly peers: readonly PeerStatus[];
}

export function statusOf(core: Core): RaftStatus {
  const { leadership, log, tracker } = core;
  return {
    id: core.id,
    term: core.term,
    vote: core.vote,
    role: core.role,
    leader: core.leader,
    commit: log.committed,
    applied: log.handed,
    firstIndex: log.firstIndex(),
    lastIndex: log.lastIndex(),
    config: tracker.config,
    promiseRemainingMs: core.promise.remaining(core.now),
    leaseRemainingMs: Math.max(0, (leadership?.lease.deadline ?? 0) - core.now),
    transferTarget: leadership?.transfer?.to ?? null,
    pendingConfChange:
      leadership !== null &&
      (hasPendingConfChange(core, leadership) || leadership.pendingConfIndex > core.durable.commit),
    peers: leadership === null ? [] : peerStatuses(core),
  };
}

function peerStatuses(core: Core): PeerStatus[] {
  const { now, timing, tracker } = core;
  return tracker.all
    .filter((peer) => peer.id !== core.id)
    .map((peer) => ({
      id: peer.id,
      match: peer.match,
      next: peer.next,
      state: peer.state,
      isLearner: peer.isLearner,
      recentlyActive: peer.lastHeardAt !== null && now - peer.lastHeardAt <= timing.promiseMs,
      lastAckMs: peer.lastAckAt === null ? null : now - peer.lastAckAt,
      silentMs: now - (peer.lastAckAt ?? peer.firstHeartbeatAt ?? now),
      steadyMs: steadyMs(core, peer),
      eligibility: peer.eligibility,
    }));
}

function steadyMs(core: Core, { lastAckAt, steadySince }: Progress): Millis {
  if (lastAckAt === null || steadySince === null) return 0;
  return core.now - lastAckAt > maxSteadyAckGap(core) ? 0 : core.now - steadySince;
}
