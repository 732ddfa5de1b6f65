/**
 * The leader's side of the link self-test: schedules its rounds and commits the results. It has a
 * timer only if some feature forwards packets between members, and all members can run the test.
 */
import { type Clock, type Millis, sleep, type Timer, within } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { Prng } from '../base/prng.ts';
import { sameData } from '../base/same-data.ts';
import type { LinkTestOperations } from '../cluster/link-test.ts';
import type { ClusterNode } from '../cluster/node/node.ts';
import { faultOf, type LinkPaths, type PathFault, resultOf } from '../cluster/state/link-test.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { describeFaults } from '../cluster/status/link-test.ts';
import type { NodeId, Term } from '../raft/types.ts';
import { runExchange } from './exchange.ts';
import { CONFIRMATIONS, Round } from './round.ts';
import { type Subject, subjectsOf } from './subjects.ts';

const EVERY_MS: Millis = 20_000;
/**
 * The pause between the exchanges of a round, so that a short outage cannot make several of them
 * agree on a fault.
 */
const CONFIRM_AFTER_MS: Millis = 1_000;
const MAX_EXCHANGES = 2 * CONFIRMATIONS;
/**
 * The delay of a round after a change, because changes come in bursts. While some path has not
 * passed, the pause between rounds starts from this value and doubles.
 */
const FIRST_PAUSE_MS: Millis = 100;
/** A new leader waits this long before it repeats the test, because it has more urgent work. */
const AFTER_ELECTION_MS: Millis = 1_000;
/** While an untested member is down, the leader looks this often whether it is back. */
const AWAITED_EVERY_MS: Millis = 1_000;
const STEP_TIMEOUT_MS: Millis = 3_000;

export interface PathMonitorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly rng: Prng;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'propose'>;
  /** The other members that are up. */
  readonly reachable: () => readonly NodeId[];
  readonly operationsOf: (id: NodeId) => LinkTestOperations;
}

export class PathMonitor {
  readonly #deps: PathMonitorDeps;
  #unsubscribe: (() => void) | null = null;
  /** The term in which this member runs the test, and the state that it last saw. */
  #seen: { readonly term: Term; readonly state: ClusterState } | null = null;
  #timer: Timer | null = null;
  #isRunning = false;
  /**
   * The VIPs and the members' MACs with which the last round began, as JSON. If they change, a new
   * round is due.
   */
  #tested = '';
  /**
   * The members that were down when the last round began, and have no result yet. Once such a
   * member is back, it can get a VIP, and would forward connections into a filter that nobody knows
   * of. So its return makes a round due.
   */
  #awaited: readonly NodeId[] = [];
  #dueAt: Millis = 0;
  #pauseMs: Millis = FIRST_PAUSE_MS;
  #isCheckScheduled = false;

  constructor(deps: PathMonitorDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#unsubscribe = this.#deps.node.onView(() => this.#viewChanged());
    this.#viewChanged();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#resign();
  }

  #resign(): void {
    this.#seen = null;
    this.#timer?.cancel();
    this.#isCheckScheduled = false;
  }

  #viewChanged(): void {
    const { state, term, ownTermApplied } = this.#deps.node.view();
    const before = this.#seen;
    if (before?.state === state && before.term === term && ownTermApplied) return;
    if (!ownTermApplied) {
      this.#resign();
      return;
    }
    this.#seen = { term, state };
    if (before?.term !== term) {
      this.#tested = '';
      this.#checkAfter(state.paths === undefined ? 0 : AFTER_ELECTION_MS, true);
    } else if (!this.#isCheckScheduled && mayChangeSubjects(before.state, state)) {
      this.#checkAfter(FIRST_PAUSE_MS, true);
    }
  }

  /**
   * @param isForChange whether this check is soon enough to cover further changes of the cluster's
   *   state, so that those need not schedule another one
   */
  #checkAfter(delayMs: Millis, isForChange: boolean): void {
    this.#timer?.cancel();
    this.#isCheckScheduled = isForChange;
    this.#timer = this.#deps.clock.after(delayMs, () => void this.#check());
  }

  /** Runs a round if one is due, or if there is something new to test. */
  async #check(): Promise<void> {
    const { clock, log, node, reachable } = this.#deps;
    this.#isCheckScheduled = false;
    if (this.#seen === null || this.#isRunning) return;
    const { term, state } = this.#seen;
    const subjects = subjectsOf(state);
    const inputs = JSON.stringify([subjects, state.members.map(({ macs }) => macs)]);
    const up = new Set([node.view().selfId, ...reachable()]);
    if (inputs !== this.#tested || this.#awaited.some((id) => up.has(id))) {
      this.#tested = inputs;
      this.#pauseMs = FIRST_PAUSE_MS;
    } else if (clock.now() < this.#dueAt) {
      const longestMs = this.#awaited.length > 0 ? AWAITED_EVERY_MS : EVERY_MS;
      if (subjects.length > 0 || state.paths?.length !== 0)
        this.#checkAfter(Math.min(this.#dueAt - clock.now(), longestMs), false);
      return;
    }
    const members = new Set(subjects.flatMap(({ members }) => members));
    this.#awaited = [...members.difference(up)].filter((id) => !hasResult(state.paths ?? [], id));
    this.#isRunning = true;
    let hasPassed = false;
    try {
      hasPassed = await this.#round(term, state, subjects);
    } catch (error) {
      log.debug('network.self-test-error', { why: describeError(error) });
    }
    this.#isRunning = false;
    this.#pauseMs = hasPassed ? EVERY_MS : Math.min(EVERY_MS, 2 * this.#pauseMs);
    this.#dueAt = clock.now() + this.#pauseMs;
    // The state may have changed meanwhile.
    if (this.#seen !== null) this.#checkAfter(FIRST_PAUSE_MS, true);
  }

  /** Resolves with whether all paths have passed. */
  async #round(term: Term, first: ClusterState, subjects: readonly Subject[]): Promise<boolean> {
    const { clock, rng, node, reachable, operationsOf } = this.#deps;
    const { selfId } = node.view();
    const round = new Round(first.paths ?? []);
    let state = first;
    for (let count = 1; ; count++) {
      const up = new Set([selfId, ...reachable()]);
      const measured = await runExchange({
        token: Math.floor(rng() * 0x1_0000),
        subjects: state === first ? subjects : subjectsOf(state),
        members: state.members.filter(({ id }) => up.has(id)),
        withReplies: count > 1 || faultsIn(round.paths).length > 0,
        call: (id, request) => within(clock, STEP_TIMEOUT_MS, operationsOf(id).testLink(request)),
      });
      if (this.#seen?.term !== term) return false;
      round.add(
        measured,
        state.members.map(({ id }) => id),
      );
      const isOver = round.isSettled || count === MAX_EXCHANGES;
      // While the state has no results at all, members may forward to each other without a test,
      // and a cluster that was just upgraded may be doing so. The first commit stops that on every
      // path that is still untested. So the first commit waits until the round has ended.
      if (isOver || state.paths !== undefined) await this.#commit(this.#seen.state, round.paths);
      if (isOver) return round.paths.every(hasPassed);
      await sleep(clock, CONFIRM_AFTER_MS);
      if (this.#seen?.term !== term) return false;
      state = this.#seen.state;
    }
  }

  async #commit(state: ClusterState, links: readonly LinkPaths[]): Promise<void> {
    const { node, log } = this.#deps;
    if (sameData(links, state.paths)) return;
    await node.propose({ type: 'set-paths', links });
    const messagesOf = (paths: readonly LinkPaths[] = []): ReadonlySet<string> =>
      new Set(describeFaults(state, faultsIn(paths)).map(({ message }) => message));
    const [before, after] = [messagesOf(state.paths), messagesOf(links)];
    for (const reason of after.difference(before)) log.warn('network.path-failed', { reason });
    if (before.size > 0 && after.size === 0) log.info('network.paths-restored');
    // The results have changed, so test again soon: a link that was only down may be back by then.
    this.#pauseMs = Math.min(this.#pauseMs, CONFIRM_AFTER_MS);
  }
}

function mayChangeSubjects(before: ClusterState, after: ClusterState): boolean {
  return (
    before.spec !== after.spec ||
    before.members !== after.members ||
    before.services?.allocations !== after.services?.allocations
  );
}

function faultsIn(paths: readonly LinkPaths[]): readonly PathFault[] {
  return paths.flatMap((link) =>
    link.members.flatMap((from) =>
      link.members.flatMap((to) => faultOf(resultOf(link, from, to), from, to)),
    ),
  );
}

function hasResult(paths: readonly LinkPaths[], id: NodeId): boolean {
  return paths.some((link) => link.members.some((to) => resultOf(link, id, to) !== 'untested'));
}

function hasPassed(link: LinkPaths): boolean {
  return link.members.every((from) =>
    link.members.every((to) => from === to || resultOf(link, from, to) === 'passed'),
  );
}
