/**
 * Passes a node's observations to {@link TimingChoice}, which chooses the timing profile. A leader
 * passes on how long the quorum takes to answer, and whether the leader that it replaced was still
 * alive. A follower passes on the timing that the leader uses. Each method returns whether the
 * timing changed.
 */
import type { Millis } from '../../base/clock.ts';
import type { RaftStatus } from '../../raft/rawnode.ts';
import type { NodeId } from '../../raft/types.ts';
import { hasFollowerDiskProblem, isElectionBlocked } from '../node/disk-problem.ts';
import type { TimingChoice } from './choice.ts';

export class TimingWatch {
  readonly #choice: TimingChoice;
  /** The last heartbeat received. */
  #heard: { readonly from: NodeId; readonly at: Millis } | null = null;
  /**
   * The previous leader, if this node was elected because that leader's heartbeats stopped. A reply
   * from it before `until` shows that it was alive all along.
   */
  #deposed: { readonly id: NodeId; readonly until: Millis } | null = null;
  #provenAt: Millis | null = null;
  /** When this node stepped down with an expired lease; null once another leader is heard. */
  #expiredAt: Millis | null = null;

  constructor(choice: TimingChoice) {
    this.#choice = choice;
  }

  heartbeat(from: NodeId, promiseMs: Millis, now: Millis): boolean {
    this.#heard = { from, at: now };
    this.#expiredAt = null;
    return this.#choice.heard(promiseMs, now);
  }

  echo(from: NodeId, now: Millis): boolean {
    if (from !== this.#deposed?.id) return false;
    const { until } = this.#deposed;
    this.#deposed = null;
    return now < until && this.#choice.deposedLiveLeader(now);
  }

  /**
   * Call after each input to the Raft core, to measure the quorum's delay and notice elections.
   *
   * @param provenAt when this leader sent the newest round of heartbeats that a quorum
   *   acknowledged; null unless this node is leader
   * @param extendedAt the same for the standby thread's rounds
   */
  proof(provenAt: Millis | null, now: Millis, extendedAt = Number.NEGATIVE_INFINITY): boolean {
    const before = this.#provenAt;
    this.#provenAt = provenAt;
    if (provenAt === before) return false;
    const { promiseMs } = this.#choice.timing;
    if (provenAt === null) {
      this.#expiredAt = now - (before ?? now) >= promiseMs ? now : null;
      return false;
    }
    if (before !== null) return this.#choice.proved(now, now - before, extendedAt > before);
    this.#deposed = this.#deposedLeader(provenAt);
    this.#heard = null;
    const isReelected = this.#expiredAt !== null && now - this.#expiredAt < 2 * promiseMs;
    return isReelected && this.#choice.reelected(now);
  }

  /** Called periodically on the leader. */
  disks(status: RaftStatus, problem: string | null, now: Millis): boolean {
    this.#choice.setDiskProblem(hasFollowerDiskProblem(status));
    return isElectionBlocked(status, problem !== null) && this.#choice.holdLongestPromise(now);
  }

  #deposedLeader(electedAt: Millis): { readonly id: NodeId; readonly until: Millis } | null {
    const { promiseMs } = this.#choice.timing;
    // Followers promise not to vote for `promiseMs` after a heartbeat. If this node was elected
    // sooner than that, the old leader must have released its lease, and was not replaced for being
    // silent.
    if (this.#heard === null || electedAt - this.#heard.at < promiseMs) return null;
    return { id: this.#heard.from, until: electedAt + 2 * promiseMs };
  }
}
