/**
 * The standby thread, which keeps the lease alive while the main thread is busy (rule R15 of
 * docs/design/lease.md). It acts only under a mandate, which is the main thread's permission to do
 * so for one leader and term. On the leader, the standby thread sends rounds of heartbeats when the
 * main thread's rounds are overdue. On a follower, it acknowledges the heartbeats of the leader's
 * standby thread. It never votes, and knows nothing of the log.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { idleHeartbeatMs } from '../../raft/config.ts';
import { isPromiseInBounds, LeaderLease, promiseWithoutQuorum } from '../../raft/lease.ts';
import { committedIndexBy, type QuorumConfig } from '../../raft/membership/quorum.ts';
import type { NodeId, Term, Timing } from '../../raft/types.ts';
import { grantSlackMs } from '../grants/length.ts';
import { CLOCK_DRIFT } from '../timing/timing.ts';
import type { IssuedMandate } from './mandates.ts';
import type { SharedLease } from './shared-lease.ts';

const LIMIT_MIN_MS: Millis = 250;
/**
 * The longest time for which this thread renews the lease in place of the main thread. The kernel
 * removes a VIP when the address's lifetime ends, and only the main thread refreshes that lifetime.
 * It has just 2 s to spare, so a longer time could keep the lease but lose the VIP.
 */
const LIMIT_MAX_MS: Millis = 1_000;

/**
 * How long this thread keeps renewing the lease while none of the main thread's own heartbeat
 * rounds is acknowledged. After that, the main thread counts as hung, and the lease is left to
 * expire. A hung leader renews no grants for Service VIPs, so the limit must leave time to elect a
 * successor before those grants run out.
 */
export function standbyLimitMs(timing: Timing, hasShortGrants = false): Millis {
  return Math.min(LIMIT_MAX_MS, Math.max(LIMIT_MIN_MS, grantSlackMs(timing, hasShortGrants)));
}

/** An acknowledgement repeats all fields of its heartbeat. */
export interface StandbyMessage {
  readonly type: 'standby-heartbeat' | 'standby-ack';
  readonly from: NodeId;
  readonly to: NodeId;
  readonly term: Term;
  /** The ID of the leader's mandate. Round numbers restart with each mandate. */
  readonly mandateId: number;
  readonly round: number;
  readonly promiseMs: Millis;
}

export interface RenewerDeps {
  readonly selfId: NodeId;
  readonly clock: Clock;
  readonly shared: SharedLease;
  readonly send: (message: StandbyMessage) => void;
  readonly renewFence: (deadline: Millis) => void;
}

interface Rounds {
  readonly mandate: IssuedMandate;
  readonly quorum: QuorumConfig;
  readonly lease: LeaderLease;
  /** For each voter, the newest round that it has acknowledged. */
  readonly acknowledged: Map<NodeId, number>;
}

export class StandbyRenewer {
  readonly #deps: RenewerDeps;
  #mandate: IssuedMandate | null = null;
  /** Null unless this node leads. */
  #rounds: Rounds | null = null;
  #timer: Timer | null = null;

  constructor(deps: RenewerDeps) {
    this.#deps = deps;
  }

  setMandate(mandate: IssuedMandate | null): void {
    this.#timer?.cancel();
    this.#mandate = mandate;
    this.#rounds = null;
    if (mandate === null || mandate.quorum === null) return;
    const lease = new LeaderLease(this.#deps.clock.now(), CLOCK_DRIFT);
    this.#rounds = { mandate, quorum: mandate.quorum, lease, acknowledged: new Map() };
    this.#watch(this.#rounds);
  }

  receive(message: StandbyMessage): void {
    if (message.term !== this.#mandate?.term) return;
    if (message.type === 'standby-heartbeat') this.#promise(this.#mandate, message);
    else if (message.mandateId === this.#rounds?.mandate.id) {
      this.#count(this.#rounds, message.from, message.round);
    }
  }

  #promise(mandate: IssuedMandate, heartbeat: StandbyMessage): void {
    const { clock, shared, send } = this.#deps;
    const { from, to, promiseMs } = heartbeat;
    if (from !== mandate.leader || !isPromiseInBounds(promiseMs)) return;
    if (promiseMs > mandate.promiseLimitMs) return;
    if (!shared.extendPromise(mandate.id, clock, clock.now() + promiseMs)) return;
    send({ ...heartbeat, type: 'standby-ack', from: to, to: from });
  }

  /**
   * Sends a round of heartbeats if the main thread's round is overdue. While the main thread keeps
   * up, this only wakes once per round and sends nothing.
   */
  #watch(rounds: Rounds): void {
    const { clock, shared } = this.#deps;
    const { timing, hasShortGrants } = rounds.mandate;
    const { until, ownProofAt, provenAt } = shared.read();
    const now = clock.now();
    const waitMs = ownProofAt + idleHeartbeatMs(timing) + timing.heartbeatMs / 2 - now;
    this.#timer = clock.after(waitMs > 0 ? waitMs : timing.heartbeatMs, () => this.#watch(rounds));
    const isHung = now - ownProofAt >= standbyLimitMs(timing, hasShortGrants);
    if (waitMs > 0 || now >= until || isHung) return;
    this.#startRound(rounds, now, promiseWithoutQuorum(timing, now - provenAt));
  }

  #startRound(rounds: Rounds, now: Millis, promiseMs: Millis): void {
    const { selfId, send } = this.#deps;
    const { mandate, quorum, lease } = rounds;
    const round = lease.start(now, promiseMs);
    const heartbeat = { from: selfId, term: mandate.term, mandateId: mandate.id, round, promiseMs };
    for (const to of new Set([...quorum.incoming, ...quorum.outgoing])) {
      if (to !== selfId) send({ ...heartbeat, type: 'standby-heartbeat', to });
    }
    this.#count(rounds, selfId, round);
  }

  #count({ mandate, quorum, lease, acknowledged }: Rounds, voter: NodeId, round: number): void {
    const { clock, shared, renewFence } = this.#deps;
    if (round > lease.lastRound || round <= (acknowledged.get(voter) ?? 0)) return;
    acknowledged.set(voter, round);
    lease.acknowledged(committedIndexBy(quorum, (id) => acknowledged.get(id) ?? 0));
    const { deadline, provenAt } = lease;
    shared.extendLease(mandate.id, clock, { until: deadline, provenAt }, renewFence);
  }
}
