/**
 * Transfers the leadership and the VIP, on request or because this node is stopping (rule R8 in
 * docs/design/lease.md).
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { RaftStatus, RawNode } from '../../raft/rawnode.ts';
import type { Eligibility, LeaseView, NodeId, Timing } from '../../raft/types.ts';
import { FIRST_COMMIT_TIMEOUT_MS, STOP_TIMEOUT_MS } from '../node/parts.ts';
import type { Watches } from '../node/watches.ts';
import { noQuorum, notLeader, transferRefused } from '../refusals.ts';
import { lacksSessions } from '../route-rank.ts';
import { type ClusterState, memberName } from '../state/state.ts';
import type { StateMachine } from '../state/state-machine.ts';
import type { ClusterView } from '../view.ts';
import { bestSuccessor } from './promotion.ts';

const STOPPING = 'its agent is stopping';

export interface LeadershipTransferDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly raw: RawNode;
  readonly machine: StateMachine;
  readonly watches: Watches<ClusterView>;
  /** Null once the node has stopped. */
  readonly lease: () => LeaseView | null;
  readonly timing: () => Timing;
  /** Runs `input`, which calls the Raft core, and then processes the core's output. */
  readonly run: (input: () => void) => void;
  /** Removes the VIP and releases the lease, with or without a successor. */
  readonly releaseVip: () => void;
}

export class LeadershipTransfer {
  readonly #deps: LeadershipTransferDeps;

  constructor(deps: LeadershipTransferDeps) {
    this.#deps = deps;
  }

  /**
   * Resolves with the new leader.
   *
   * @param to null for the best eligible successor
   * @param why for the event log
   * @param waitMs how long to wait for an unresponsive successor
   * @throws OperatingError (as a rejection) not-leader, transfer-refused, transfer-failed
   */
  async transfer(to: NodeId | null, why: string, waitMs: Millis = 0): Promise<NodeId> {
    const { clock, log, selfId, raw, machine, watches } = this.#deps;
    const lease = this.#deps.lease();
    if (lease?.role !== 'leader') throw notLeader(machine.state, lease?.leader ?? null);
    const { term } = lease;
    const target = to ?? bestSuccessor(raw.status(clock.now()), machine.state);
    if (target === null) throw transferRefused('no other voter is currently eligible to lead');
    if (target === selfId) return target;
    let refusal: string | null = null;
    let isSilent = false;
    this.#deps.run(() => {
      const result = raw.transferLeader(clock.now(), target);
      if (result.ok) return;
      refusal = result.reason;
      isSilent = result.isSilent === true;
    });
    if (isSilent && waitMs > 0) {
      const { heartbeatMs } = this.#deps.timing();
      await sleep(clock, heartbeatMs);
      return this.transfer(to, why, waitMs - heartbeatMs);
    }
    if (refusal !== null) throw transferRefused(named(refusal, target, machine.state));
    log.info('node.hands-over', { to: memberName(machine.state, target), term, why });
    const timeoutMs = 4 * this.#deps.timing().promiseMs;
    return watches.add(
      timeoutMs,
      () => transferRefused('the transfer timed out'),
      (view) => {
        if (view.leader !== null && view.leader !== selfId) return view.leader;
        const isOver = view.term === term && raw.status(view.atMs).transferTarget === null;
        if (isOver && view.role === 'leader') throw transferRefused('the transfer was aborted');
        return undefined;
      },
    );
  }

  /**
   * Gives up the leadership because this node is stopping. The VIP is released even if there is no
   * successor.
   */
  async leave(): Promise<void> {
    await this.#resign();
    await this.#awaitFirstCommit();
  }

  async #resign(): Promise<void> {
    const { machine, selfId } = this.#deps;
    if (await this.#transferWithRetry()) return;
    if (!this.#isLeader()) return;
    this.#deps.releaseVip();
    // Stay until another leader is elected, because the other voters may need this node's vote.
    if (machine.config.voters.length <= 1) return;
    await this.#wait(STOP_TIMEOUT_MS, ({ leader }) => leader !== null && leader !== selfId);
  }

  /**
   * Waits until the new leader has committed the first entry of its term. It cannot claim the VIP
   * before that, and may need this node's acknowledgment for the commit.
   */
  async #awaitFirstCommit(): Promise<void> {
    const lease = this.#deps.lease();
    if (lease === null || lease.leader === null) return;
    const { machine } = this.#deps;
    await this.#wait(FIRST_COMMIT_TIMEOUT_MS, () => machine.appliedTerm >= lease.term);
  }

  /**
   * Tries to transfer the leadership, and returns whether that worked. If no successor responds, it
   * retries for up to `promiseMs`. Giving up sooner would gain nothing: without a transfer, the
   * voters refuse to elect another leader for that long anyway.
   */
  async #transferWithRetry(): Promise<boolean> {
    const { clock, log, machine } = this.#deps;
    const { heartbeatMs, promiseMs } = this.#deps.timing();
    const giveUpAt = clock.now() + promiseMs;
    for (;;) {
      try {
        log.info('node.handed-over', { to: await this.transfer(null, STOPPING) });
        return true;
      } catch (error) {
        const worthwhile = machine.config.voters.length > 1 && clock.now() < giveUpAt;
        if (!worthwhile || !this.#isLeader()) {
          log.warn('node.hand-over-failed', { why: describeError(error) });
          return false;
        }
      }
      await sleep(clock, heartbeatMs);
    }
  }

  #isLeader(): boolean {
    return this.#deps.lease()?.role === 'leader';
  }

  /** Waits until the view meets `condition`, or until the timeout. */
  async #wait(timeoutMs: Millis, condition: (view: ClusterView) => boolean): Promise<void> {
    const { watches } = this.#deps;
    const seen = watches.add(
      timeoutMs,
      () => noQuorum(timeoutMs),
      (view) => (condition(view) ? true : undefined),
    );
    await seen.catch(() => undefined);
  }
}

/** Replaces the member's ID in the core's message with its name. */
function named(reason: string, id: NodeId, state: ClusterState): string {
  return reason.replaceAll(id, memberName(state, id));
}

/**
 * Refuses an operator's transfer to a member whose BGP sessions connect it to the routers less well
 * than the leader's do.
 */
export function requireSessions(
  node: { raftStatus(): RaftStatus; eligibility(): Eligibility },
  state: ClusterState,
  to: NodeId | null,
): void {
  const status = node.raftStatus();
  const id = to ?? bestSuccessor(status, state);
  const target = status.peers.find((peer) => peer.id === id);
  if (target && lacksSessions(target.eligibility?.routeRank, node.eligibility().routeRank)) {
    const name = memberName(state, target.id);
    throw transferRefused(`${name} lacks BGP sessions (see \`holdfast bgp status\`)`);
  }
}
