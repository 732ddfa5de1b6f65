/**
 * One cluster member, and the only driver of the Raft core. Each input (a message, timer, proposal
 * or completed write) steps the core once. Its output is then processed in the order that safety
 * requires (see raft/rawnode.ts): update the VIP, start the write, send messages, send the replies
 * that waited for the write, and apply committed entries.
 *
 * The snapshot on disk can be much older than the log. A part of the agent that acted on the
 * snapshot's state would remove rules and conntrack entries that clients still need. So the
 * constructor replays the log, and no caller can ever see a state from before that. The replay
 * needs no other member.
 *
 * All I/O goes through ports, so the simulator runs the same code as the agent.
 */

import { assert } from '../../base/assert.ts';
import type { Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { idleLease } from '../../raft/leaseview.ts';
import type { Message } from '../../raft/message.ts';
import { type RaftStatus, RawNode, type Ready } from '../../raft/rawnode.ts';
import {
  type Eligibility,
  type Entry,
  emptyHardState,
  type Index,
  type LeaseView,
  type NodeId,
  type Snapshot,
} from '../../raft/types.ts';
import { isShortGrant } from '../grants/length.ts';
import type { OtherHistories } from '../history/alarms.ts';
import { withChecksums } from '../history/checksums.ts';
import { HistoryCheck } from '../history/history-check.ts';
import { LeaderTasks } from '../membership/leader-tasks.ts';
import { LeadershipTransfer } from '../membership/leadership-transfer.ts';
import { defaultHoldDown } from '../membership/preferred-host.ts';
import type { SavedSnapshot } from '../operations.ts';
import { isTrustedWithRaft, maySend } from '../permissions.ts';
import { aboutToStop, stopping } from '../reasons.ts';
import { nodeStopped, noQuorum, notLeader, versionTooLow } from '../refusals.ts';
import { Mandates, type Standby } from '../standby/mandates.ts';
import type { Command } from '../state/command.ts';
import { commandFormat } from '../state/command-format.ts';
import { noServices } from '../state/services.ts';
import { clusterFormatVersion, memberById } from '../state/state.ts';
import { StateMachine } from '../state/state-machine.ts';
import { type Transition, Transitions } from '../status/transitions.ts';
import { TimingChoice, type TimingView } from '../timing/choice.ts';
import { CLOCK_DRIFT, leaseMs } from '../timing/timing.ts';
import { TimingWatch } from '../timing/watch.ts';
import { type ClusterView, sameView, stateAfterRemoval, viewOf } from '../view.ts';
import { Compaction, defaultCompactionLimits } from './compaction.ts';
import { DeadlineTimer } from './deadline-timer.ts';
import { DiskWatch, diskProblemError, withProblem } from './disk-problem.ts';
import { letsClaim } from './first-entry.ts';
import { type Outstanding, OutstandingWrites } from './outstanding-writes.ts';
import { leaderMustHandOver, OwnTurn } from './own-turn.ts';
import {
  MAX_PENDING_APPENDS,
  type NodeOptions,
  type NodePorts,
  PROPOSAL_TIMEOUT_MS,
  raftLimits,
  SILENT_SUCCESSOR_MS,
  SLOW_TICK_MS,
} from './parts.ts';
import { PeerList } from './peer-list.ts';
import { Proposals, type Proposed } from './proposals.ts';
import { Reads } from './reads.ts';
import { Watches } from './watches.ts';

export class ClusterNode {
  readonly mandates = new Mandates();
  readonly #ports: NodePorts;
  readonly #selfId: NodeId;
  /**
   * The Raft core. It is replaced only when a speaker discards its log. `#leadershipTransfer` then
   * still refers to the old core, which is harmless because a speaker never leads.
   */
  #raw: RawNode;
  readonly #history: HistoryCheck;
  readonly #machine: StateMachine;
  readonly #compaction: Compaction;
  readonly #proposals: Proposals;
  readonly #reads: Reads;
  readonly #watches: Watches<ClusterView>;
  readonly #transitions: Transitions;
  readonly #peers: PeerList;
  readonly #leaderTasks: LeaderTasks;
  readonly #timing: TimingChoice;
  readonly #timingWatch: TimingWatch;
  readonly #timer: DeadlineTimer;
  readonly #listeners = new Set<(view: ClusterView) => void>();
  readonly #outstanding = new OutstandingWrites();
  readonly #leadershipTransfer: LeadershipTransfer;

  #lease: LeaseView = idleLease;
  #published: ClusterView;
  /** Whether this node may hold a VIP, as set by `setEligibility`. A disk problem overrides it. */
  #eligibility: Eligibility = { eligible: true, reason: '' };
  readonly #disk = new DiskWatch();
  readonly #startedAt: Millis;
  #leaderHeardAt: Millis = Number.NEGATIVE_INFINITY;
  #slowTimer: Timer | null = null;
  #processing = false;
  #isLeaving = false;
  readonly #turn = new OwnTurn();
  #removedState: ClusterView['state'] | null = null;
  #state: 'new' | 'running' | 'stopped' = 'new';

  /** @throws OperatingError `entry-unknown` or `data-newer`, if the log cannot be replayed */
  constructor(options: NodeOptions, ports: NodePorts) {
    const transport: NodePorts['transport'] = {
      send: (message) => ports.transport.send(this.#history.own.annotate(message)),
      setPeers: (peers) => ports.transport.setPeers(peers),
    };
    this.#ports = { ...ports, transport };
    this.#selfId = options.selfId;
    this.#machine = new StateMachine(ports.storage.snapshot());
    this.#compaction = new Compaction(options.compaction ?? defaultCompactionLimits);
    const { state } = this.#machine;
    const { clock } = ports;
    this.#timing = new TimingChoice(state.spec.timing, options.timing);
    this.#timingWatch = new TimingWatch(this.#timing);
    this.#raw = this.#newCore();
    this.#history = new HistoryCheck(options, {
      ...ports,
      view: () => this.view(),
      confirmBackers: () => this.confirmBackers(),
      stepDown: () => this.#raw.stepDown(clock.now()),
      send: (message) => ports.transport.send(message),
      replaceLog: (snapshot) => this.#replaceLog(snapshot),
      resetProgress: (id) => this.#raw.reportLostEntries(id),
    });
    this.#proposals = new Proposals(clock, (leader) => notLeader(this.#machine.state, leader));
    this.#reads = new Reads(clock, () => notLeader(this.#machine.state, this.#lease.leader));
    this.#watches = new Watches(clock);
    this.#transitions = new Transitions(clock);
    this.#peers = new PeerList(clock, options.selfId, ports.transport);
    this.#leaderTasks = new LeaderTasks({
      log: ports.log,
      holdDown: options.holdDown ?? defaultHoldDown,
      propose: (command) => this.propose(command),
      handOn: (to, why) => this.#leadershipTransfer.transfer(to, why),
      canStop: ports.canStop,
    });
    this.#leadershipTransfer = new LeadershipTransfer({
      clock,
      log: ports.log,
      selfId: options.selfId,
      raw: this.#raw,
      machine: this.#machine,
      watches: this.#watches,
      lease: () => (this.#state === 'running' ? this.#lease : null),
      timing: () => this.#timing.timing,
      run: (input) => this.#run(input),
      releaseVip: () => this.#releaseVip(),
    });
    this.#timer = new DeadlineTimer(clock, ports.yieldToIo, {
      late: () => this.#onLate(),
      // If this node leads and its lease is valid, the tick can only renew the lease, and cannot
      // make the node step down. So the tick need not wait for unread messages.
      isUrgent: () => this.#lease.role === 'leader' && clock.now() < this.view().lease.deadline,
      due: () => this.#run(() => this.#raw.tick(clock.now())),
    });
    this.#startedAt = clock.now();
    // Listeners are called when the view differs from this one, so `start` reports the replay.
    this.#published = this.view();
    this.#replay();
  }

  #replay(): void {
    for (let entries = this.#raw.replay(); entries.length > 0; entries = this.#raw.replay()) {
      for (const entry of entries) this.#apply(entry);
    }
    this.#configureCore(this.#machine.state);
  }

  start(): void {
    assert(this.#state === 'new', 'a node starts once');
    this.#state = 'running';
    this.#run(() => this.#peers.set(this.#machine.state));
    this.#slowTick();
  }

  /** Handles a validated message. Call it as soon as the message has been read. */
  receive(received: Message): void {
    // The Raft core believes every message, so the sender's role is checked first.
    const role = this.#peers.roleOf(this.#activeState(), received.from);
    if (this.#removedState !== null || !maySend(role, received.type)) return;
    this.#run(() => {
      const message = this.#history.admit(received);
      if (message === null || !(isTrustedWithRaft(role) || this.#isPlausibleAck(message))) return;
      const now = this.#ports.clock.now();
      this.#raw.step(now, message);
      if (message.type === 'heartbeat' && message.term >= this.#lease.term) {
        this.#leaderHeardAt = now;
        this.#retimed(this.#timingWatch.heartbeat(message.from, message.promiseMs, now));
      } else if (message.type === 'heartbeat-reply') {
        this.#retimed(this.#timingWatch.echo(message.from, now));
      }
      this.#ports.onMessage?.(message);
    });
  }

  /**
   * Replicates `command`, and resolves when it is applied on this node.
   *
   * @throws OperatingError (as a rejection) as {@link Proposals.add}, and `version-too-low`.
   */
  async propose(command: Command, timeoutMs: Millis = PROPOSAL_TIMEOUT_MS): Promise<Proposed> {
    if (this.#state !== 'running') throw nodeStopped();
    const version = clusterFormatVersion(this.#machine.state);
    if (commandFormat(command) > version) throw versionTooLow(command, version);
    const isLeader = this.#lease.role === 'leader';
    if (isLeader && this.#disk.problem !== null) throw diskProblemError(this.#disk.problem);
    const proposed = this.#proposals.add(command, timeoutMs);
    this.#run(() => undefined);
    return proposed;
  }

  /**
   * Resolves once this leader has applied everything that was committed at the time of the call.
   *
   * @throws OperatingError (as a rejection) not-leader, no-quorum, node-stopped
   */
  async confirmRead(timeoutMs: Millis = PROPOSAL_TIMEOUT_MS): Promise<Index> {
    if (this.#state !== 'running') throw nodeStopped();
    const confirmed = this.#reads.add(timeoutMs);
    this.#run(() => undefined);
    return confirmed;
  }

  /**
   * Like {@link confirmRead}, but resolves with this leader's backers. These are the leader itself
   * and the members that cannot vote for any other leader (history/peer-histories.ts).
   */
  async confirmBackers(): Promise<readonly NodeId[]> {
    await this.confirmRead();
    return this.#history.peers.backers(this.raftStatus());
  }

  /**
   * Transfers leadership and the VIP (rule R8), and resolves with the new leader.
   *
   * @param to null for the best eligible successor
   * @param why for the log
   * @throws OperatingError (as a rejection) not-leader, transfer-refused, transfer-failed
   */
  async transfer(to: NodeId | null, why = 'an operator requested it'): Promise<NodeId> {
    return this.#leadershipTransfer.transfer(to, why, SILENT_SUCCESSOR_MS);
  }

  /**
   * Stops the node and closes the log. A leader first hands over, or at least releases the VIP. Its
   * vote may be needed to elect the next leader, so it keeps running for up to 1 s until there is
   * one.
   */
  async stop(): Promise<void> {
    if (this.#state === 'running' && this.#lease.role === 'leader') {
      this.#isLeaving = true;
      this.#reportEligibility();
      await this.#leadershipTransfer.leave();
    }
    if (this.#state === 'running') this.#close();
    await this.#ports.storage.close();
  }

  /** Whether this node may hold a VIP. Reported to the leader in each heartbeat ack. */
  setEligibility(eligibility: Eligibility): void {
    this.#eligibility = eligibility;
    this.#run(() => {
      this.#reportEligibility();
      // A leader that can no longer hold the VIP hands it over at once (rule R8).
      if (this.#lease.role === 'leader' && !eligibility.eligible) this.#doLeaderTasks();
    });
  }

  /** The value of {@link setEligibility}, unless the disk has a problem (rule R13). */
  eligibility(): Eligibility {
    const { problem } = this.#disk;
    return problem === null ? this.#eligibility : withProblem(problem);
  }

  /**
   * The eligibility that this node reports to the leader. A node that is stopping reports itself as
   * ineligible. Without that, a successor that is also being stopped could hand the VIP back to
   * this node.
   */
  reportedEligibility(): Eligibility {
    if (this.#isLeaving || this.#state === 'stopped') return { eligible: false, ...stopping };
    if (!this.#turn.isActive || this.#disk.problem !== null) return this.eligibility();
    // This member has been allowed to stop, so it normally reports itself as ineligible. The
    // exception is when the leader is a witness or drained, and needs a successor to hold the VIP.
    // In both cases, the reason code in `aboutToStop` tells the leader that this member will stop.
    const isLastResort = this.#eligibility.eligible && leaderMustHandOver(this.#published);
    return { eligible: isLastResort, ...aboutToStop };
  }

  /** The leader has allowed this member to stop, so no leader may count on it for a while. */
  expectStop(): void {
    this.#turn.begin(this.#ports.clock.now());
    this.#run(() => this.#reportEligibility());
  }

  /** Updates {@link diskProblem} with a test write. */
  async checkDisk(): Promise<void> {
    await this.#ports.storage.probe?.();
    this.#run(() => this.#checkDisk());
  }

  /** Why this node cannot write its log; null if it can. */
  diskProblem(): string | null {
    return this.#disk.problem;
  }

  /** Call when the transport has lost a connection to `id`, or could not deliver appends to it. */
  reportUnreachable(id: NodeId): void {
    this.#run(() => this.#raw.reportUnreachable(this.#ports.clock.now(), id));
  }

  /**
   * Call when a peer says that this member was removed from the cluster. Returns whether this
   * member now considers itself removed.
   */
  reportRemoval(from: NodeId): boolean {
    const state = stateAfterRemoval(this.view(), from);
    if (state === null) return false;
    this.#removedState = state;
    this.#run(() => this.#peers.set(state));
    return true;
  }

  /**
   * Call when the leader `from`, which has a quorum, says that it has no record of this member.
   * Only a speaker can conclude from this that it was removed. Other members ignore the report.
   */
  reportUnknown(from: NodeId, backers: readonly NodeId[]): void {
    const { isSpeaker, disputes } = this.#history.own;
    const claim = { from, backers };
    if (!isSpeaker || !disputes.accepts(claim, this.view()) || !this.reportRemoval(from)) return;
    const leader = memberById(this.#activeState(), from)?.name;
    this.#ports.log.error('node.diverged', { leader, index: this.#machine.appliedIndex });
    this.#run(() => this.#history.own.end('forgotten'));
  }

  reportSnapshot(id: NodeId, ok: boolean): void {
    this.#run(() => this.#raw.reportSnapshot(id, ok));
  }

  /** This node's present view of the cluster. It is cheap enough to call at every lease renewal. */
  view(): ClusterView {
    // Read the clock before the lease. In the other order, a pause between the two reads would
    // compare an old deadline with a new time, and a lease that the standby thread had extended
    // meanwhile would look expired.
    const now = this.#ports.clock.now();
    const lease = this.#lease;
    const extended = lease.deadline > 0 ? this.mandates.leaseUntil(lease.term) : 0;
    return viewOf({
      selfId: this.#selfId,
      lease: extended > lease.deadline ? { ...lease, deadline: extended } : lease,
      machine: this.#machine,
      state: this.#activeState(),
      divergence: this.#history.own.divergence,
      leaderHeardAt: this.#leaderHeardAt,
      promiseMs: this.#timing.timing.promiseMs,
      now,
    });
  }

  otherHistories(): OtherHistories {
    const { own, peers } = this.#history;
    return { diverged: peers.diverged(), disputedIds: own.disputes.leaderIds() };
  }

  hasAppliedCommitted(): boolean {
    return this.#machine.appliedIndex >= this.#raw.commitIndex;
  }

  /** Only the leader's status includes peers. */
  raftStatus(): RaftStatus {
    return this.#raw.status(this.#ports.clock.now());
  }

  /**
   * Resolves when every member has acknowledged a heartbeat, or at the latest after the election
   * timeout (`promiseMs`). A new leader should wait for this before it judges the members, because
   * a member that has not answered yet looks unreachable.
   */
  async membersHeard(): Promise<void> {
    const allAcked = (): true | undefined =>
      this.raftStatus().peers.every(({ lastAckMs }) => lastAckMs !== null) || undefined;
    if (allAcked()) return;
    const { promiseMs } = this.#timing.timing;
    await this.#watches.add(promiseMs, () => noQuorum(promiseMs), allAcked).catch(() => undefined);
  }

  /** The applied state, as a snapshot. Throws `nothing-known` on a member that has no state yet. */
  savedState(): SavedSnapshot {
    return this.#machine.saved();
  }

  /** Rule R15: sets the thread that renews the lease while this one is busy. */
  setStandby(standby: Standby | null): void {
    this.mandates.setStandby(this.#state === 'stopped' ? null : standby, this.#raw);
  }

  /** The active timing, and the reason for it. */
  timing(): TimingView {
    return this.#timing.view();
  }

  /** Started, and neither stopped nor failed. */
  isRunning(): boolean {
    return this.#state === 'running';
  }

  hasStopped(): boolean {
    return this.#state === 'stopped';
  }

  /** How many commands this node has proposed since it started. */
  proposalsMade(): number {
    return this.#proposals.made;
  }

  /**
   * The time since this node last had confirmation that its view is current. A follower gets that
   * by hearing from the leader, and a leader by hearing from a quorum.
   */
  viewAgeMs(): Millis {
    const now = this.#ports.clock.now();
    const { role, deadline } = this.#lease;
    const lengthMs = leaseMs(this.#timing.timing.promiseMs);
    const confirmedAt = role === 'leader' ? deadline - lengthMs : this.#leaderHeardAt;
    return now - Math.max(confirmedAt, this.#startedAt);
  }

  /** How many leader changes this node has seen since it started. */
  leaderChanges(): number {
    return this.#transitions.leaderChanges();
  }

  /** The latest leader changes that this node observed, newest first. */
  transitions(): readonly Transition[] {
    return this.#transitions.list();
  }

  /**
   * Calls `listener` when the view changes. A change that only affects times, such as the lease's
   * deadline, does not count. Returns a function that removes the listener.
   */
  onView(listener: (view: ClusterView) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  #newCore(): RawNode {
    const { clock, rng, storage, trace } = this.#ports;
    const config = {
      ...raftLimits,
      id: this.#selfId,
      timing: this.#timing.timing,
      clockDrift: CLOCK_DRIFT,
      priority: memberById(this.#machine.state, this.#selfId)?.priority ?? 0,
      rng,
      extension: () => this.mandates.extension(),
      ...(trace === undefined ? {} : { trace }),
    };
    return new RawNode(config, storage, clock.now());
  }

  /**
   * Discards a speaker's log, which has diverged from the leader's, and starts again from
   * `snapshot`. Returns false, and does nothing, while a write is pending.
   *
   * There is no need to wait for the snapshot to reach the disk. The speaker acknowledges new
   * entries only once they are written, and writes finish in order, so the snapshot is on disk by
   * then.
   */
  #replaceLog(snapshot: Snapshot): boolean {
    if (this.#outstanding.oldestAt() !== null) return false;
    const batch = { hard: emptyHardState, snapshot, entries: [] };
    this.#ports.storage.append(batch, true).catch((error: unknown) => this.#fail(error));
    this.#machine.restore(snapshot);
    this.#compaction.restart();
    this.#raw = this.#newCore();
    this.#lease = idleLease;
    this.#reportEligibility();
    return true;
  }

  #activeState(): ClusterView['state'] {
    return this.#removedState ?? this.#history.own.keptState ?? this.#machine.state;
  }

  /** Whether an ack from a speaker, which is trusted less than a voter, may reach the core. */
  #isPlausibleAck(message: Message): boolean {
    // An ack with a higher term would depose this leader, so it is dropped. No real term is missed
    // that way: a speaker learns terms only from leaders, so if a higher term exists, a voter will
    // report it too.
    if (message.term !== this.#lease.term) return false;
    const request = message.type === 'heartbeat-reply' ? message.grantRequest : undefined;
    return request === undefined || request.applied <= this.#ports.storage.lastIndex();
  }

  /** Runs one input and processes the core's output. Every input goes through here. */
  #run(input: () => void): void {
    if (this.#state !== 'running') return;
    try {
      input();
      this.#process();
    } catch (error) {
      this.#fail(error);
    }
  }

  #process(): void {
    // A port that is called by the loop below may call back into this node. That inner call returns
    // here, and the loop that is already running processes its output.
    if (this.#processing) return;
    this.#processing = true;
    try {
      // Tell the automatic choice of timing about the latest acks. This cannot be done in the loop
      // below, which runs once per output (Ready) of the core: an ack that does not extend the
      // lease produces no output, but must be counted too.
      const { provenAt, extendedAt } = this.#raw;
      this.#retimed(this.#timingWatch.proof(provenAt, this.#ports.clock.now(), extendedAt));
      do {
        if (this.#outstanding.appends() < MAX_PENDING_APPENDS) this.#proposals.offer(this.#raw);
        this.#reads.offer((context) => this.#raw.readIndex(context));
        while (this.#raw.hasReady()) this.#handle(this.#raw.ready(this.#ports.clock.now()));
        if (this.#history.own.endsReload(this.#machine.appliedIndex)) this.#stateChanged();
        this.#publish();
      } while (this.#raw.hasReady() && this.#state === 'running');
    } finally {
      this.#processing = false;
    }
    if (this.#state !== 'running') return;
    this.#timer.arm(this.#history.isExcluded ? Number.POSITIVE_INFINITY : this.#raw.nextDeadline());
  }

  #handle(ready: Ready): void {
    const { clock, sink, storage, transport } = this.#ports;
    this.#lease = ready.lease;
    const { grantMs } = this.#machine.state.services ?? noServices;
    this.mandates.follow(this.#raw, isShortGrant(grantMs));
    sink.update(ready.lease);
    // The lease may be released only once the VIP is gone from this host (rule R8). That is so
    // here, because `sink.update` returns only after the kernel has acknowledged the VIP's removal.
    if (ready.lease.wantsRelease) this.#raw.releaseLease(clock.now());

    const writes =
      ready.hard !== undefined || ready.entries.length > 0 || ready.snapshot !== undefined;
    const outstanding: Outstanding = {
      appends: ready.entries.length > 0,
      afterAppend: ready.afterAppend,
      snapshot: ready.snapshot,
      since: clock.now(),
      repeats: 0,
      durable: !writes,
    };
    this.#outstanding.add(outstanding);
    if (writes) {
      storage.append(ready, ready.mustSync).then(
        () => {
          outstanding.durable = true;
          this.#run(() => this.#settle());
        },
        (error: unknown) => this.#fail(error),
      );
    }
    const isFirst = letsClaim(ready, this.#machine.appliedTerm);
    if (isFirst) {
      this.#applyAll(ready);
      sink.update(this.#lease);
    }
    for (const message of ready.messages) transport.send(message);
    this.#settle();
    if (!isFirst) this.#applyAll(ready);
  }

  #retimed(changed: boolean): void {
    if (!changed) return;
    const { name, timing, reason } = this.#timing.view();
    this.#raw.setTiming(timing);
    this.#ports.log.info('node.timing', { timing: name, promiseMs: timing.promiseMs, reason });
  }

  /**
   * Finishes the core's outputs (Readys) whose writes are on disk, oldest first: sends the replies
   * that waited for each write, and tells the core.
   */
  #settle(): void {
    const { clock, transport } = this.#ports;
    for (let next = this.#outstanding.take(); next !== null; next = this.#outstanding.take()) {
      if (next.snapshot !== undefined) this.#restore(next.snapshot);
      for (const message of next.afterAppend) transport.send(message);
      for (let each = 0; each <= next.repeats; each++) this.#raw.advance(clock.now());
    }
  }

  #restore(snapshot: Snapshot): void {
    this.#machine.restore(snapshot);
    this.#compaction.restart();
    this.#proposals.skippedTo(snapshot.meta.index);
    this.#stateChanged();
    this.#ports.onApplied?.(this.#machine.appliedIndex, this.#machine.state);
    this.#ports.log.info('node.restored', { index: snapshot.meta.index });
  }

  #applyAll({ committed, readStates, failedReads }: Ready): void {
    const before = this.#machine.state;
    for (const entry of committed) this.#apply(entry);
    if (this.#machine.state !== before) this.#stateChanged();
    this.#reads.confirmed(readStates, failedReads);
    this.#reads.applied(this.#machine.appliedIndex);
  }

  #apply(entry: Entry): void {
    const { clock, log, storage } = this.#ports;
    const result = this.#machine.apply(entry, {
      applyConfChange: (change) => this.#raw.applyConfChange(clock.now(), change),
      rejectConfChange: () => this.#raw.rejectConfChange(),
    });
    this.#ports.onApplied?.(entry.index, this.#machine.state);
    this.#proposals.applied(entry.index, entry.term, result);
    const snapshot = this.#compaction.applied(entry, this.#machine.config, this.#machine.state);
    if (snapshot === null) return;
    log.info('node.compacted', { index: snapshot.meta.index, bytes: snapshot.data.length });
    storage.compact(withChecksums(snapshot, storage)).catch((error: unknown) => this.#fail(error));
  }

  /** Applies the new state to Raft and the transport. */
  #stateChanged(): void {
    const state = this.#activeState();
    this.#configureCore(state);
    this.#peers.set(state);
    const isDrained = memberById(state, this.#selfId)?.draining === true;
    if (this.#turn.endsWithDrain(isDrained)) this.#reportEligibility();
  }

  #configureCore(state: ClusterView['state']): void {
    this.#timing.setSpec(state.spec.timing);
    this.#raw.setTiming(this.#timing.timing);
    this.#raw.setPriority(memberById(state, this.#selfId)?.priority ?? 0);
  }

  #publish(): void {
    const view = this.view();
    this.#watches.check(view);
    if (sameView(view, this.#published)) return;
    const before = this.#published;
    this.#published = view;
    if (this.#turn.isActive) this.#reportEligibility();
    this.#transitions.saw(view);
    this.#leaderTasks.saw(view.leader, view.term, view.atMs);
    const { role, term, leader } = view;
    if (role !== before.role || term !== before.term || leader !== before.leader) {
      this.#ports.log.info('node.role', { role, term, leader });
    }
    for (const listener of this.#listeners) listener(view);
    // A leader that is ineligible, or that lacks BGP sessions, looks for a better successor as soon
    // as the first entry of its term is applied.
    const termBegan = view.ownTermApplied && !before.ownTermApplied;
    if (termBegan && (!this.#eligibility.eligible || this.#eligibility.routeRank))
      this.#doLeaderTasks();
  }

  #onLate(): void {
    // Rule R10: the lease may have expired during the stall, so check it first.
    this.#run(() => this.#ports.sink.update(this.#lease));
  }

  #slowTick(): void {
    if (this.#state !== 'running') return;
    this.#slowTimer = this.#ports.clock.after(SLOW_TICK_MS, () => this.#slowTick());
    this.#run(() => {
      this.#peers.set(this.view().state);
      this.#checkDisk();
      this.#history.tick();
      if (this.#turn.expires(this.#ports.clock.now())) this.#reportEligibility();
      if (this.#lease.role !== 'leader' || this.#disk.isRecent(this.#ports.clock.now())) return;
      this.#doLeaderTasks();
    });
  }

  #doLeaderTasks(): void {
    const [status, now] = [this.raftStatus(), this.#ports.clock.now()];
    this.#retimed(this.#timingWatch.disks(status, this.#disk.problem, now));
    this.#leaderTasks.check(status, this.#machine.state, this.eligibility(), now);
  }

  /**
   * Rule R13: a node that cannot write becomes ineligible. It still sends and acknowledges
   * heartbeats, which need no disk.
   */
  #checkDisk(): void {
    const { clock, log, storage } = this.#ports;
    const oldestAt = this.#outstanding.oldestAt();
    if (!this.#disk.changes(clock.now(), storage.writeProblem(), oldestAt)) return;
    const why = this.#disk.problem;
    if (why === null) log.info('node.disk-well');
    else log.warn('node.disk-trouble', { why });
    this.#reportEligibility();
  }

  #reportEligibility(): void {
    this.#raw.setEligibility(this.reportedEligibility());
  }

  /** Removes the VIP and releases the lease, when there is no successor. */
  #releaseVip(): void {
    const { clock, sink } = this.#ports;
    this.#run(() => {
      // Record the release in `#lease` first. The sink may call back into this node, and would
      // claim the VIP again if it still saw a valid lease.
      this.#lease = { ...this.#lease, deadline: 0, wantsRelease: true };
      sink.update(this.#lease);
      this.#raw.releaseLease(clock.now());
    });
  }

  #fail(error: unknown): void {
    if (this.#state === 'stopped') return;
    this.#close();
    this.#ports.log.error('node.failed', { why: describeError(error) });
    this.#ports.onFatal(error);
  }

  #close(): void {
    this.#state = 'stopped';
    this.setStandby(null);
    this.#timer.close();
    this.#slowTimer?.cancel();
    this.#proposals.stop();
    this.#reads.stop();
    this.#watches.stop();
  }
}
