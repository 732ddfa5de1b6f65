/**
 * Most events are taken from lines of the agent's log. This class records the events that have no
 * such line. It records elections and membership changes at once, and finds the other changes by
 * polling: the members' reachability, the backends, and the safety mechanisms (guards).
 */

import type { CatchAndLog } from '../../base/catch-and-log.ts';
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { mapping, startSlices, type Work } from '../../base/slices.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { peersOf } from '../../cluster/state/roles.ts';
import { memberName } from '../../cluster/state/state.ts';
import type { GuardStatus } from '../../cluster/status/document.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { LbController } from '../../lb/controller.ts';
import type { PeerView } from '../../rpc/raft/transport.ts';
import { Backends } from './backends.ts';
import { Contacts } from './contacts.ts';
import { LostGuards } from './guards.ts';
import type { LeaderLiveness } from './leader-liveness.ts';
import { clusterChanges } from './members.ts';
import type { Recorder } from './recorder.ts';
import { serviceChanges } from './services.ts';

const EVERY_MS: Millis = 1_000;
/** Consecutive checks without a leader before that is reported. */
const LEADERLESS_CHECKS = 3;
/**
 * Guards are the host's safety mechanisms, such as the fences. Reading their state takes calls to
 * the kernel, so it is done only at every fifth check.
 */
const GUARDS_EVERY = 5;

export interface EventWatcherDeps {
  readonly clock: Clock;
  readonly catchAndLog: CatchAndLog;
  readonly recorder: Pick<Recorder, 'note' | 'sawTerm' | 'checkClock'>;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'raftStatus'>;
  readonly liveness: Pick<LeaderLiveness, 'endBefore' | 'forget'>;
  readonly peers: () => readonly PeerView[];
  readonly lb: Pick<LbController, 'views' | 'onChange'>;
  readonly guards: () => readonly GuardStatus[];
  /** Called every few seconds, with the guards that were just read. */
  readonly onGuards: (guards: readonly GuardStatus[]) => void;
  /**
   * Whether a new cluster still waits for its first healthy API server. Backends are expected to be
   * down then, and produce no events.
   */
  readonly awaitsFirstServer: () => boolean;
  /** Why this member, as the leader, last took a Service VIP from its holder. */
  readonly moveReason: (address: string) => string | undefined;
  /** Called when a backend's state has changed. */
  readonly onBackends: () => void;
}

export class EventWatcher {
  readonly #deps: EventWatcherDeps;
  readonly #contacts = new Contacts();
  readonly #backends = new Backends();
  readonly #guards = new LostGuards();
  #checks = 0;
  #view: ClusterView;
  /** The state up to which changes of Service VIPs have been summarized. */
  #summarized: ClusterView['state'];
  /**
   * The log entries up to this index were committed before this agent started. They produce no
   * events when they are replayed, because an earlier agent has recorded them.
   */
  #knownIndex: number;
  /** The last known leader and its term. */
  #leadership: { readonly leader: string; readonly term: number } | null = null;
  #leaderless = 0;
  #hasLbChanged = true;
  #isComparing = false;
  #comparison: Timer | null = null;
  #timer: Timer | null = null;
  #stops: readonly (() => void)[] = [];

  constructor(deps: EventWatcherDeps) {
    this.#deps = deps;
    this.#view = deps.node.view();
    this.#summarized = this.#view.state;
    this.#knownIndex = deps.node.raftStatus().commit;
  }

  start(): void {
    const { catchAndLog, node, lb } = this.#deps;
    this.#stops = [
      node.onView(catchAndLog((view) => this.#viewChanged(view))),
      lb.onChange(() => {
        this.#hasLbChanged = true;
      }),
    ];
    this.#viewChanged(node.view());
    this.#wait();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#comparison?.cancel();
    for (const stop of this.#stops) stop();
  }

  #wait(): void {
    const { clock, catchAndLog } = this.#deps;
    const check = catchAndLog(() => this.#check());
    this.#timer = atBeat(clock, EVERY_MS, () => {
      this.#wait();
      check();
    });
  }

  #viewChanged(view: ClusterView): void {
    const { recorder } = this.#deps;
    const before = this.#view;
    this.#view = view;
    if (view.term < before.term) {
      // This speaker has discarded its log, and fetches the leader's. That log's terms and indices
      // may be lower than those seen so far, so forget the old ones.
      this.#knownIndex = 0;
      this.#deps.liveness.forget();
    }
    recorder.sawTerm(view.term);
    this.#checkLeader(view);
    const isReplay = before.appliedIndex < this.#knownIndex;
    if (before.role === 'leader' && view.role !== 'leader') this.#summarizeServices();
    if (isReplay || view.role !== 'leader') this.#summarized = view.state;
    if (isReplay) return;
    for (const { event, facts } of clusterChanges(before.state, view.state, view.selfId)) {
      recorder.note(event, facts);
    }
  }

  /**
   * Records how the Service VIPs have changed since the last summary. Only the leader does this. If
   * every member did, their summaries would cover different intervals, and could not be merged into
   * one timeline.
   */
  #summarizeServices(): void {
    const changes = serviceChanges(this.#summarized, this.#view.state, this.#deps.moveReason);
    this.#summarized = this.#view.state;
    for (const { event, facts } of changes) this.#deps.recorder.note(event, facts);
  }

  #checkLeader({ leader, term, selfId, state }: ClusterView): void {
    if (leader === null || (this.#leadership?.leader === leader && this.#leadership.term === term))
      return;
    const before = this.#leadership;
    this.#leadership = { leader, term };
    // The first leader that this agent sees after its start may have been elected long ago, so no
    // election is recorded unless that leader is this node.
    if (before === null && leader !== selfId) return;
    const nameOf = (id: string): string => memberName(state, id);
    const isOwn = before?.leader === selfId;
    const ending = isOwn ? null : this.#deps.liveness.endBefore(term);
    const former = before === null ? null : nameOf(before.leader);
    this.#deps.recorder.note('leader.elected', {
      leader: nameOf(leader),
      former,
      term,
      ...ending,
    });
  }

  #check(): void {
    const { clock, recorder, awaitsFirstServer } = this.#deps;
    const now = clock.now();
    recorder.checkClock();
    this.#summarizeServices();
    const view = this.#deps.node.view();
    this.#leaderless = view.quorum ? 0 : this.#leaderless + 1;
    if (this.#leaderless === LEADERLESS_CHECKS) recorder.note('leader.missing', {});
    const noted = [...this.#contacts.check(this.#reached(view), now)];
    if (this.#checks++ % GUARDS_EVERY === 0) {
      const guards = this.#deps.guards();
      noted.push(...this.#guards.check(guards));
      this.#deps.onGuards(guards);
    }
    for (const { event, facts } of noted) recorder.note(event, facts);
    if (awaitsFirstServer() || !(this.#hasLbChanged || this.#backends.isUnsettled)) return;
    if (this.#isComparing) return;
    this.#comparison = startSlices(clock, this.#compareBackends(now));
  }

  *#compareBackends(now: Millis): Work {
    const { recorder, lb, onBackends, catchAndLog } = this.#deps;
    this.#hasLbChanged = false;
    this.#isComparing = true;
    try {
      const changes = yield* this.#backends.checking(lb.views(), now);
      yield* mapping(changes, (each) => recorder.note(each.event, each.facts, each.atWallMs));
      if (changes.length > 0) onBackends();
    } catch (error) {
      catchAndLog(() => {
        throw error;
      })();
    } finally {
      this.#isComparing = false;
    }
  }

  /** Each peer's reachability by name: from its replies on a leader, else from its connection. */
  #reached({ role, selfId, state }: ClusterView): ReadonlyMap<string, boolean> {
    const { node, peers } = this.#deps;
    const reached = new Set(
      role === 'leader'
        ? node.raftStatus().peers.flatMap(({ id, recentlyActive }) => (recentlyActive ? [id] : []))
        : peers().flatMap(({ id, connected }) => (connected ? [id] : [])),
    );
    const others = peersOf(state.members, selfId);
    return new Map(others.map(({ id, name }) => [name, reached.has(id)]));
  }
}
