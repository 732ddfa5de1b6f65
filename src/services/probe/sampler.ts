/**
 * On the leader, probes one group of VIPs, a pool and address family, in rounds. Probing every VIP
 * on every member would cost too much, so only silence leads to more packets:
 * 1. Sample: each member gets one SYN for a VIP that is known to answer. A few VIPs that are new or
 *    did not answer are tried on their holders, and a few holders get an ARP or NDP request.
 * 2. Compare: a VIP that was silent is probed on all members, to see whether the member or the
 *    Service is at fault (comparison.ts).
 * 3. Cross-check: a suspect is probed for other namespaces' VIPs, to see whether it fails for all
 *    (generalization.ts).
 *
 * rounds.ts chooses the probes, and comparison.ts reads their results. This file keeps the records.
 * The confirmed failures (failures.ts) become replicated state. Placement avoids those members, and
 * the holders of spread VIPs send them no new connections.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { hasSeenProxy } from '../../cluster/grants/forwarding.ts';
import type { Probe } from '../../cluster/service-probes.ts';
import type { ProbeFindings } from '../../cluster/state/probes.ts';
import { recordedStates, treatment } from '../../cluster/state/serving.ts';
import type { NodeId } from '../../raft/types.ts';
import { passes, type Result, suspectsIn, type Trial } from './comparison.ts';
import { Failures } from './failures.ts';
import { hasCapacity, scopeOf } from './generalization.ts';
import {
  chooseProbers,
  type Group,
  inTurn,
  isTarget,
  membersFor,
  type ProbedVip,
  probeOf,
  type Snapshot,
} from './groups.ts';
import {
  COMPARISONS_PER_ROUND,
  crossChecks,
  failedVips,
  type History,
  type Round as Plan,
  sampleOf,
  untriedVips,
} from './rounds.ts';
import {
  confirm,
  fromAll,
  ignoresArp,
  type Probers,
  type RunProbes,
  withRepeats,
} from './trials.ts';

const MAX_RETRY_MS: Millis = 8_000;
const MISSES_TO_REPORT = 3;
const PROBER_PENALTY_MS: Millis = 30_000;

export interface SamplerDeps {
  readonly clock: Clock;
  readonly run: RunProbes;
  /** Null once this member no longer leads. */
  readonly snapshot: () => Snapshot | null;
  /** Whether the VIP's Service has a ready endpoint and no source ranges; null if unknown. */
  readonly shouldAnswer: (vip: ProbedVip) => Promise<boolean | null>;
  /** The member whose node has all ready endpoints of the VIP's Service, if that is known. */
  readonly soleMemberOf: (vip: ProbedVip) => Promise<NodeId | undefined>;
}

interface Round extends Plan {
  readonly probers: Probers;
  /** The members that have answered a SYN in this round. */
  readonly answering: Set<NodeId>;
}

interface Comparison {
  readonly vip: ProbedVip;
  readonly trial: Trial;
}

export class Sampler {
  readonly #deps: SamplerDeps;
  readonly #failures: Failures;
  readonly #history = new Map<string, History>();
  readonly #silent: Set<string>;
  readonly #proberFailedAt = new Map<NodeId, Millis>();
  #rounds = 0;

  constructor(deps: SamplerDeps, group: Group, recorded: ProbeFindings) {
    this.#deps = deps;
    this.#failures = new Failures(group, recorded.failures, deps.clock.now());
    this.#silent = new Set(recorded.silent.filter((address) => group.vips.has(address)));
  }

  findings(): ProbeFindings {
    return { failures: this.#failures.list(), silent: [...this.#silent] };
  }

  async round(group: Group, snapshot: Snapshot): Promise<void> {
    const number = ++this.#rounds;
    this.#prune(group, snapshot);
    const held = [...group.vips.values()].filter(({ holder }) => holder !== null);
    if (held[0] === undefined) return;
    const ids = chooseProbers(snapshot, held[0], (id) => this.#proberFailedAt.get(id) ?? 0);
    const round: Round = {
      number,
      group,
      snapshot,
      failures: this.#failures,
      probers: { ids, run: withRepeats(this.#deps.run, group) },
      held,
      working: held.filter(({ address }) => this.#history.get(address)?.misses === 0),
      answering: new Set(),
    };
    const untried = untriedVips(round, this.#history, this.#deps.clock.now());
    const results = await this.#sample(round, sampleOf(round, untried));
    this.#notePasses(round, results);
    this.#generalize(round);
    const unexplained = results.filter(
      (it) => it.outcome === 'silent' && !this.#failures.explains(it.target, it.address),
    );
    const vipsOf = (kind: string): ProbedVip[] =>
      unexplained.flatMap((it) => (it.kind === kind && group.vips.get(it.address)) || []);
    const unanswered = untried.filter(
      ({ address }) =>
        !results.some((it) => it.kind === 'syn' && it.address === address && passes(it)),
    );
    const [arpFailures] = await Promise.all([
      Promise.all(vipsOf('arp').map((vip) => this.#confirmArp(round, vip))),
      this.#investigate(round, [
        ...new Set([
          ...inTurn([...new Set(vipsOf('syn'))], number, COMPARISONS_PER_ROUND),
          ...unanswered,
        ]),
      ]),
    ]);
    for (const { holder, address } of arpFailures.flat()) {
      // A member that is cut off from the link fails both the ARP and the SYN probe. Record only
      // the SYN failure, which ends as soon as the member is back. An ARP failure would go on
      // counting against the member for a fixed time.
      if (holder === null || this.#failures.failsSyn(holder, address)) continue;
      this.#failures.arpFailed(holder, address, this.#deps.clock.now());
    }
    this.#generalize(round);
  }

  #generalize(round: Round): void {
    const { group, snapshot, working } = round;
    this.#failures.generalize((id, answersOthers) =>
      scopeOf({
        all: [...group.vips.values()],
        testable: working.filter((vip) => isTarget(snapshot, id, vip)),
        failed: failedVips(round, id),
        answersOthers,
        mayBePolicy: this.#failures.mayBePolicy(id),
        hasLocal: [...group.vips.values()].some(({ localMembers }) => localMembers?.includes(id)),
      }),
    );
  }

  /**
   * Forgets the records of deleted VIPs and members. It also forgets the failures that can no
   * longer be tested, because no probe could ever end them.
   */
  #prune({ vips }: Group, { state, hosts }: Snapshot): void {
    const now = this.#deps.clock.now();
    for (const address of this.#history.keys())
      if (!vips.get(address)?.port) this.#history.delete(address);
    for (const address of this.#silent) {
      const vip = vips.get(address);
      if (!vip?.port || vip.assignedAt === 0) this.#silent.delete(address);
    }
    for (const [id, at] of this.#proberFailedAt)
      if (now - at >= PROBER_PENALTY_MS) this.#proberFailedAt.delete(id);
    const statesOf = recordedStates(state);
    this.#failures.prune(now, (id, address, isGeneral) => {
      const vip = vips.get(address);
      if (!vip?.port || hosts.size < 2) return false;
      if (treatment(statesOf(id, vip), 'probed') === 'no') return false;
      return isGeneral || (this.#history.get(address)?.misses ?? 0) < MISSES_TO_REPORT;
    });
  }

  /**
   * Sends each probe from one prober. A prober that gets no answer at all is replaced by another
   * member in the next rounds, if there is one.
   */
  async #sample({ probers }: Round, probes: readonly Probe[]): Promise<Result[]> {
    const batches = Map.groupBy(probes, ({ target }) => probers.ids.find((id) => id !== target));
    const send = async (id: NodeId): Promise<readonly Result[]> => {
      const results = await probers.run(id, batches.get(id) ?? []);
      if (results.length > 0 && !results.some(passes))
        this.#proberFailedAt.set(id, this.#deps.clock.now());
      return results;
    };
    return (await Promise.all(probers.ids.map(send))).flat();
  }

  #notePasses({ group, answering }: Round, results: readonly Result[]): void {
    for (const { kind, target, address } of results.filter(passes)) {
      if (kind === 'arp') {
        if (this.#stillHolds(target, address)) this.#failures.arpPassed(target);
        continue;
      }
      answering.add(target);
      this.#failures.synPassed(target, address);
      this.#silent.delete(address);
      this.#history.set(address, {
        assignedAt: group.vips.get(address)?.assignedAt ?? 0,
        misses: 0,
        retryAt: 0,
      });
    }
  }

  #stillHolds(id: NodeId, address: string): boolean {
    const assignment = this.#deps.snapshot()?.state.services?.assignments.get(address);
    return assignment?.owner === id && !assignment.revoked;
  }

  /**
   * Returns the VIP in a list if its holder does not answer ARP or NDP for it, or else an empty
   * list.
   */
  async #confirmArp({ probers }: Round, vip: ProbedVip): Promise<ProbedVip[]> {
    const holder = vip.holder ?? '';
    const fails = this.#failures.failsArp(holder) || (await ignoresArp(probers, vip, holder));
    return fails && this.#stillHolds(holder, vip.address) ? [vip] : [];
  }

  /**
   * Compares and cross-checks the silent VIPs, which are steps 2 and 3 at the top of this file. A
   * member's failure is not recorded if, when the probes end, that VIP's clients can no longer be
   * sent through the member.
   */
  async #investigate(round: Round, vips: readonly ProbedVip[]): Promise<void> {
    const first = await Promise.all(vips.map((vip) => this.#compare(round, vip)));
    const suspectIds = new Set(first.flatMap(({ trial }) => suspectsIn(trial)).map(({ id }) => id));
    const more = crossChecks(round, suspectIds, vips).map((vip) => this.#compare(round, vip));
    const verdicts = await Promise.all(
      [...first, ...more].map(async (comparison) => {
        const { vip, trial } = await comparison;
        const [ids, soleMember] = await Promise.all([
          confirm(round.probers, vip, trial),
          suspectsIn(trial).length > 0 ? this.#deps.soleMemberOf(vip) : undefined,
        ]);
        return { address: vip.address, ids, soleMember };
      }),
    );
    const now = this.#deps.snapshot();
    for (const { address, ids, soleMember } of verdicts) {
      const vip = now?.state.services?.allocations.get(address);
      for (const id of ids) {
        if (!now || !vip || !isTarget(now, id, vip)) continue;
        if (hasCapacity(failedVips(round, id), vip))
          this.#failures.synFailed(id, address, round.answering.has(id), id === soleMember);
      }
    }
  }

  /** Probes the VIP on every member through which its clients could be sent. */
  async #compare(round: Round, vip: ProbedVip): Promise<Comparison> {
    const { snapshot, probers } = round;
    const targets = membersFor(snapshot, [vip]).filter((id) => isTarget(snapshot, id, vip));
    const results = await fromAll(
      probers,
      targets.map((id) => probeOf('syn', vip, id)),
    );
    this.#notePasses(round, results);
    if (!results.some(passes)) await this.#noteMiss(snapshot, vip, results);
    // With only two members, each probes the other, so the two probes have different source
    // addresses. A pod could answer one address and not the other. So the results are compared only
    // for a `Cluster` Service, whose pods never see the prober's address.
    const isPair =
      probers.ids.length === 2 &&
      vip.localMembers === null &&
      (await this.#deps.shouldAnswer(vip)) === true;
    const knownIds = targets.filter((id) => this.#failures.explains(id, vip.address));
    return { vip, trial: { rounds: [results], proberCount: probers.ids.length, isPair, knownIds } };
  }

  /**
   * Handles a VIP for which no member has answered, so that no single member is to blame. The VIP
   * is tried again with backoff, and reported as silent if that keeps failing.
   */
  async #noteMiss({ state }: Snapshot, vip: ProbedVip, results: readonly Result[]): Promise<void> {
    const { clock, shouldAnswer } = this.#deps;
    const { address, assignedAt } = vip;
    const misses = (this.#history.get(address)?.misses ?? 0) + 1;
    const retryAt = clock.now() + Math.min(MAX_RETRY_MS, (misses - 1) * 500);
    this.#history.set(address, { assignedAt, misses, retryAt });
    if (misses < MISSES_TO_REPORT) return;
    // Normally a VIP is reported as silent only if a probe was sent and went unanswered. The
    // exception is a cluster in which no member is a Kubernetes Node, and none has ever had a
    // service proxy. The VIP cannot work there, so it is reported even if no probe could be sent.
    const isOutside = state.services?.nodeIds.length === 0 && !hasSeenProxy(state);
    const isSilent =
      (isOutside || results.some(({ outcome }) => outcome === 'silent')) &&
      (await shouldAnswer(vip));
    if (isSilent === true) this.#silent.add(address);
    else if (isSilent === false) this.#silent.delete(address);
  }
}
