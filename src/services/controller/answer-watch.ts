/**
 * Has the agent probe, by ARP or NDP, the addresses that other load balancers have given to
 * Services. Holdfast takes such an address over only once no host answers for it. To notice quickly
 * when a load balancer stops, one of its addresses is probed often. When that address misses a
 * probe, all addresses are probed.
 */
import { type Millis, sleep } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import {
  type Answer,
  type Answered,
  type ForeignAddress,
  isOutsider,
} from './foreign-addresses.ts';
import { type NodeHost, NodeMacs, type NodeMacsDeps } from './node-macs.ts';

const PAUSE_MS: Millis = 400;
/** An address counts as silent once its unanswered probes span this time. */
const SILENT_AFTER_MS: Millis = 2_500;
/** All addresses are probed this often, or less often if there are many. */
const SWEEP_MS: Millis = 5_000;
const SWEEP_PER_ADDRESS_MS: Millis = 50;
/**
 * If a load balancer still answers for some of its addresses, an unanswered address of that load
 * balancer counts as silent only after this long. Until then, the load balancer may only be moving
 * the address to another node.
 */
const FAILOVER_MS: Millis = 10_000;

export type AnswerWatchDeps = NodeMacsDeps;

interface Watched {
  target: ForeignAddress;
  /**
   * The result for this address alone, before its load balancer's other addresses are considered.
   */
  answer: Answer;
  /** The unanswered probes in a row, from the start of the first to the end of the last. */
  missed: { readonly count: number; readonly from: Millis; readonly to: Millis } | null;
}

export class AnswerWatch {
  readonly #deps: AnswerWatchDeps;
  readonly #onChange: () => void;
  readonly #nodes: NodeMacs;
  #watched = new Map<string, Watched>();
  #isRunning = false;
  #sweepAt: Millis = 0;

  constructor(deps: AnswerWatchDeps, onChange: () => void) {
    this.#deps = deps;
    this.#onChange = onChange;
    this.#nodes = new NodeMacs(deps);
  }

  /** Watches exactly these addresses from now on, and returns what is known of them. */
  follow(
    targets: readonly ForeignAddress[],
    nodes: readonly NodeHost[] = [],
  ): ReadonlyMap<string, Answer> {
    this.#nodes.follow(nodes);
    const before = this.#watched;
    this.#watched = new Map();
    for (const target of targets) {
      const known = before.get(target.address);
      const isSame = known?.target.pool === target.pool && known.target.isIdle === target.isIdle;
      // If the address now belongs to a different pool, or its Service has gained or lost its
      // endpoints, the probes that it missed earlier prove nothing, so the count restarts. An
      // earlier answer still counts.
      const answer = typeof known?.answer === 'object' ? known.answer : 'checking';
      const watched: Watched = isSame ? known : { target, answer, missed: null };
      watched.target = target;
      this.#watched.set(target.address, watched);
    }
    if (targets.length > 0 && !this.#isRunning) void this.#run();
    return this.#answers();
  }

  #answers(): Map<string, Answer> {
    const all = [...this.#watched.values()];
    /**
     * For each load balancer, find an answer for any of its addresses, as evidence that it still
     * runs. An answer from a known node is preferred to one from an unknown device.
     */
    const active = new Map<string, Answered>();
    for (const { target, answer } of all) {
      if (typeof answer === 'string' || active.get(target.balancer)?.host !== undefined) continue;
      active.set(target.balancer, { ...answer, insteadOf: target.address });
    }
    return new Map(
      all.map(({ target, answer, missed }): [string, Answer] => {
        const other = active.get(target.balancer);
        if (answer !== 'silent' || other === undefined) return [target.address, answer];
        const isRecent = missed !== null && missed.to - missed.from < FAILOVER_MS;
        const mayBeNode = !isOutsider(other) || this.#nodes.hasNonMembers();
        return [target.address, isRecent || (target.isIdle && mayBeNode) ? other : answer];
      }),
    );
  }

  #named(answer: Answer): Answer {
    if (typeof answer === 'string' || !isOutsider(answer)) return answer;
    const host = this.#nodes.nameOf(answer.mac);
    return host === undefined ? answer : { ...answer, host };
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#watched.size > 0) {
      const due = this.#due();
      await this.#probe(due);
      if (![...this.#watched.values()].some(isInDoubt)) await sleep(this.#deps.clock, PAUSE_MS);
    }
    this.#isRunning = false;
  }

  #due(): readonly Watched[] {
    const now = this.#deps.clock.now();
    const all = [...this.#watched.values()];
    const answered = all.filter(({ answer }) => typeof answer === 'object');
    if (now >= this.#sweepAt || answered.some(({ missed }) => missed?.count === 1)) {
      this.#sweepAt = now + Math.max(SWEEP_MS, all.length * SWEEP_PER_ADDRESS_MS);
      return all;
    }
    const awaited = answered.filter((it) => it.target.pool !== '' && !isInDoubt(it));
    const samples = new Map(awaited.map((it) => [it.target.balancer, it]));
    return [...all.filter(isInDoubt), ...samples.values()];
  }

  async #probe(due: readonly Watched[]): Promise<void> {
    const { clock, findAnswers } = this.#deps;
    const startedAt = clock.now();
    const replies = due.length === 0 ? [] : await findAnswers(due.map((it) => it.target.address));
    const endedAt = clock.now();
    const hasUnnamed = [...replies, ...[...this.#watched.values()].map(({ answer }) => answer)]
      .map((it) => this.#named(it))
      .some((it) => typeof it === 'object' && isOutsider(it));
    if (hasUnnamed) await this.#nodes.step();
    else if (due.length === 0) return;
    const before = this.#answers();
    for (const [at, watched] of due.entries()) {
      if (replies[at] === 'silent') {
        const { count = 0, from = startedAt } = watched.missed ?? {};
        watched.missed = { count: count + 1, from, to: endedAt };
        if (startedAt - from >= SILENT_AFTER_MS) watched.answer = 'silent';
      } else {
        watched.missed = null;
        watched.answer = replies[at] ?? 'unknown';
      }
    }
    for (const watched of this.#watched.values()) watched.answer = this.#named(watched.answer);
    const isSame = [...this.#answers()].every(([address, it]) => sameData(before.get(address), it));
    if (!isSame) this.#onChange();
  }
}

function isInDoubt({ answer, missed }: Watched): boolean {
  return answer === 'checking' || (missed !== null && answer !== 'silent');
}
