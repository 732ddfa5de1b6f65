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
 * The confirmed failures (failures.ts) become replicated state. Placement avoids those members, and
 * the holders of spread VIPs send them no new connections.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { hasSeenProxy } from '../../cluster/grants/forwarding.ts';
import type { Probe } from '../../cluster/service-probes.ts';
import { type ProbeFindings, tenantOf } from '../../cluster/state/probes.ts';
import { isEligible } from '../../cluster/state/services.ts';
import { memberById } from '../../cluster/state/state.ts';
import type { Index, NodeId } from '../../raft/types.ts';
import {
  confirm,
  fromAll,
  ignoresArp,
  type Probers,
  passes,
  type Result,
  type RunProbes,
  type Suspect,
  suspectsIn,
} from './comparison.ts';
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

/** How many VIPs that have not been probed on their present holder yet are tried in one round. */
const NEW_VIPS_PER_ROUND = 3;
const COMPARISONS_PER_ROUND = 4;
/** How many of the VIPs that a member has failed are tried again. */
const RETRIES_PER_ROUND = 8;
/**
 * How many ARP requests are sent in one round. They are broadcast, so their number must not grow
 * with the cluster.
 */
const ARP_PER_ROUND = 2;
/**
 * To probe a member that holds no VIP, the sampler needs a VIP that the member could hold. It
 * searches this many VIPs for one.
 */
const SEARCH_WINDOW = 64;
/** How many nodes a holder probes to show that a spread Service admits it; see `#run`. */
const CONTROL_NODES = 3;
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

/** What the earlier rounds have shown about one VIP. */
interface History {
  /**
   * The log index at which the VIP had been assigned to its holder when it was last probed. A
   * different index shows that the VIP has been reassigned since.
   */
  readonly assignedAt: Index;
  /** The consecutive tries in which no member answered. */
  readonly misses: number;
  readonly retryAt: Millis;
}

interface Round {
  readonly group: Group;
  readonly snapshot: Snapshot;
  readonly probers: Probers;
  /** The VIPs that are known to answer. */
  readonly working: readonly ProbedVip[];
  /** The members that have answered a SYN in this round. */
  readonly answering: Set<NodeId>;
}

interface Comparison {
  readonly vip: ProbedVip;
  readonly suspects: readonly Suspect[];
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
    this.#rounds++;
    this.#prune(group, snapshot);
    const held = [...group.vips.values()].filter(({ holder }) => holder !== null);
    if (held[0] === undefined) return;
    const ids = chooseProbers(snapshot, held[0], (id) => this.#proberFailedAt.get(id) ?? 0);
    const round: Round = {
      group,
      snapshot,
      probers: { ids, run: (id, probes) => this.#run(group, id, probes) },
      working: held.filter(({ address }) => this.#history.get(address)?.misses === 0),
      answering: new Set(),
    };
    const untried = this.#untried(held);
    const results = await this.#sample(round, [
      ...this.#memberProbes(round),
      ...untried.map((vip) => probeOf('syn', vip, vip.holder ?? '')),
      ...(group.usesArp ? this.#arpProbes(held) : []),
    ]);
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
          ...inTurn([...new Set(vipsOf('syn'))], this.#rounds, COMPARISONS_PER_ROUND),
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

  /**
   * Runs probes on a member. A `relayed` SYN for a spread VIP is sent again by the VIP's holder.
   *
   * Suppose that n4 has lost kube-proxy's rules. It routes the SYN on to the holder, which answers.
   * For other VIPs that proves nothing, because some service proxies do let the node with the pod
   * reply in place of the node that got the SYN. But each node of a spread VIP has a pod of its
   * own, and must answer itself. The prober sees the same, however, if n4 does answer, and its
   * route to the prober leads through the holder. Only then is the holder's own SYN answered.
   *
   * The holder's SYN may also get no answer because source ranges or a NetworkPolicy exclude the
   * holder. So the holder tries other nodes too, and its results count only if any node answers.
   */
  async #run({ vips }: Group, prober: NodeId, probes: readonly Probe[]): Promise<Result[]> {
    const { run } = this.#deps;
    const byVip = Map.groupBy(await run(prober, probes), ({ outcome, address }) => {
      const vip = vips.get(address);
      return outcome === 'relayed' && vip?.spread !== undefined ? vip : null;
    });
    const batches = [...byVip].map(async ([vip, results]) => {
      if (vip === null || vip.holder === null) return results;
      const again = results.map(({ prober: _prober, outcome: _outcome, ...probe }) => probe);
      const others = (vip.spread?.nodes ?? []).filter(({ id }) => id !== vip.holder);
      const controls = others.slice(0, CONTROL_NODES).map(({ id }) => probeOf('syn', vip, id));
      const own = await run(vip.holder, [...again, ...controls]);
      if (!own.some(passes)) return results;
      return own.slice(0, again.length).map((result) => ({ ...result, prober }));
    });
    return (await Promise.all(batches)).flat();
  }

  #generalize({ group, snapshot, working }: Round): void {
    this.#failures.generalize((id, answersOthers) =>
      scopeOf({
        all: [...group.vips.values()],
        testable: working.filter((vip) => isTarget(snapshot, id, vip)),
        failed: this.#failedVips(group, id),
        answersOthers,
        mayBePolicy: this.#failures.mayBePolicy(id),
        hasLocal: [...group.vips.values()].some(({ localMembers }) => localMembers?.includes(id)),
      }),
    );
  }

  #failedVips({ vips }: Group, id: NodeId): ProbedVip[] {
    return this.#failures.addressesOf(id).flatMap((address) => vips.get(address) ?? []);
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
    const nodeIds = state.services?.nodeIds ?? [];
    this.#failures.prune(now, (id, address, isGeneral) => {
      const vip = vips.get(address);
      if (!vip?.port || !isEligible(id, vip) || memberById(state, id) === undefined) return false;
      if (hosts.size < 2 || (nodeIds.length > 0 && !nodeIds.includes(id))) return false;
      return isGeneral || (this.#history.get(address)?.misses ?? 0) < MISSES_TO_REPORT;
    });
  }

  /**
   * Returns the VIPs that have not been probed on their present holder yet. Of the VIPs that did
   * not answer earlier, it adds the one whose retry is most overdue.
   */
  #untried(held: readonly ProbedVip[]): ProbedVip[] {
    const fresh: ProbedVip[] = [];
    let overdue: ProbedVip[] = [];
    let earliest = this.#deps.clock.now();
    for (const vip of held) {
      const history = this.#history.get(vip.address);
      if (history?.assignedAt !== vip.assignedAt) {
        if (vip.port !== 0 && fresh.length < NEW_VIPS_PER_ROUND) fresh.push(vip);
      } else if (history.misses > 0 && history.retryAt <= earliest) {
        [overdue, earliest] = [[vip], history.retryAt];
      }
    }
    return [...fresh, ...overdue];
  }

  /**
   * Returns this round's probes of the members. Each member is probed for:
   * - one VIP that is known to work, which is one that the member holds if it holds any
   * - one VIP whose connections are spread to the member, or several if it has failed for any VIP
   * - VIPs for which it has failed before, so that its recovery is noticed
   */
  #memberProbes({ group, snapshot, working }: Round): Probe[] {
    const byHolder = Map.groupBy(working, ({ holder }) => holder);
    const spread = inTurn(
      working.filter((vip) => vip.spread !== undefined),
      this.#rounds,
      SEARCH_WINDOW,
    );
    const others = inTurn(working, this.#rounds, SEARCH_WINDOW);
    return membersFor(snapshot, spread).flatMap((id) => {
      const sample = [...inTurn(byHolder.get(id) ?? [], this.#rounds, 1), ...others].find((vip) =>
        isTarget(snapshot, id, vip),
      );
      const failed = inTurn(this.#failedVips(group, id), this.#rounds, RETRIES_PER_ROUND);
      const served = spread
        .filter((vip) => isTarget(snapshot, id, vip) && !this.#failures.explains(id, vip.address))
        .slice(0, failed.length > 0 ? COMPARISONS_PER_ROUND : 1);
      return [...new Set([sample, ...served, ...failed])].flatMap((vip) =>
        vip ? probeOf('syn', vip, id) : [],
      );
    });
  }

  /**
   * Returns this round's ARP or NDP probes. For each holder, it uses the VIP that the holder has
   * had longest, because that VIP is the least likely to be moving.
   */
  #arpProbes(held: readonly ProbedVip[]): Probe[] {
    const oldest = new Map<NodeId, ProbedVip>();
    for (const vip of held) oldest.set(vip.holder ?? '', vip);
    return inTurn([...oldest], this.#rounds, ARP_PER_ROUND).map(([id, vip]) =>
      probeOf('arp', vip, id),
    );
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
    const suspectIds = new Set(
      first.flatMap(({ suspects }) => suspects.map((it) => it.failed.target)),
    );
    const more = this.#crossChecks(round, suspectIds, vips).map((vip) => this.#compare(round, vip));
    const verdicts = await Promise.all(
      [...first, ...more].map(async (comparison) => {
        const { vip, suspects } = await comparison;
        const [ids, soleMember] = await Promise.all([
          confirm(round.probers, vip, suspects),
          suspects.length > 0 ? this.#deps.soleMemberOf(vip) : undefined,
        ]);
        return { address: vip.address, ids, soleMember };
      }),
    );
    const now = this.#deps.snapshot();
    for (const { address, ids, soleMember } of verdicts) {
      const vip = now?.state.services?.allocations.get(address);
      for (const id of ids) {
        if (!now || !vip || !isTarget(now, id, vip)) continue;
        if (hasCapacity(this.#failedVips(round.group, id), vip))
          this.#failures.synFailed(id, address, round.answering.has(id), id === soleMember);
      }
    }
  }

  /**
   * Chooses further VIPs for which to probe the suspected members, to show whether they fail for
   * one namespace or for all.
   */
  #crossChecks(
    { group, snapshot, working }: Round,
    suspectIds: ReadonlySet<NodeId>,
    compared: readonly ProbedVip[],
  ): ProbedVip[] {
    if (suspectIds.size === 0) return [];
    const own = working.filter(({ holder }) => suspectIds.has(holder ?? ''));
    const shared = working.filter(({ localMembers }) => localMembers === null);
    const failed = [...suspectIds].flatMap((id) => this.#failedVips(group, id));
    const tenants = new Set([...compared, ...failed].map(tenantOf));
    const unrelated = working.filter((vip) => !tenants.has(tenantOf(vip)));
    const pick = (vips: readonly ProbedVip[]): ProbedVip[] =>
      inTurn(vips, this.#rounds, SEARCH_WINDOW)
        .filter(
          (vip) =>
            !compared.includes(vip) && [...suspectIds].some((id) => isTarget(snapshot, id, vip)),
        )
        .slice(0, 2);
    return [...new Set([unrelated, own, shared, working].flatMap(pick))].slice(
      0,
      COMPARISONS_PER_ROUND,
    );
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
    const suspects = suspectsIn(results, isPair).filter(
      ({ failed }) => !this.#failures.explains(failed.target, vip.address),
    );
    return { vip, suspects };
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
