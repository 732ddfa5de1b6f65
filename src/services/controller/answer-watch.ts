/**
 * Has the agent probe the addresses of other load balancers, until they fall silent.
 * One address of each load balancer is probed often, and all are once that one misses a probe.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import type { ProbeOutcome } from '../../cluster/service-probes.ts';
import type { Answer, ForeignAddress } from './other-balancers.ts';

const PAUSE_MS: Millis = 400;
/** All addresses are probed this often, or less often if there are many. */
const SWEEP_MS: Millis = 5_000;
const SWEEP_PER_ADDRESS_MS: Millis = 50;
const MIN_MISSES = 2;
const SILENCE_MS: Millis = 1_000;
/** A load balancer that answers for other addresses may only be moving this one to another node. */
const FAILOVER_MS: Millis = 10_000;

export interface AnswerWatchDeps {
  readonly clock: Clock;
  /** Probes each address once, and resolves with their outcomes in order. Never rejects. */
  readonly findAnswers: (addresses: readonly string[]) => Promise<readonly ProbeOutcome[]>;
}

interface Watched {
  target: ForeignAddress;
  /** Without regard to the other addresses. */
  answer: Answer;
  /** The unanswered probes in a row, from the start of the first to the end of the last. */
  missed: { readonly count: number; readonly from: Millis; readonly to: Millis } | null;
}

export class AnswerWatch {
  readonly #deps: AnswerWatchDeps;
  readonly #onChange: () => void;
  #watched = new Map<string, Watched>();
  #isRunning = false;
  #sweepAt: Millis = 0;

  constructor(deps: AnswerWatchDeps, onChange: () => void) {
    this.#deps = deps;
    this.#onChange = onChange;
  }

  /** Watches exactly these addresses from now on, and returns what is known of them. */
  follow(targets: readonly ForeignAddress[]): ReadonlyMap<string, Answer> {
    const before = this.#watched;
    this.#watched = new Map();
    for (const target of targets) {
      const known = before.get(target.address);
      const isSame = known?.target.pool === target.pool && known.target.isIdle === target.isIdle;
      // Silence under other circumstances proves nothing.
      const answer = known?.answer === 'answered' ? 'answered' : 'checking';
      const watched: Watched = isSame ? known : { target, answer, missed: null };
      watched.target = target;
      this.#watched.set(target.address, watched);
    }
    if (targets.length > 0 && !this.#isRunning) void this.#run();
    return this.#answers();
  }

  #answers(): Map<string, Answer> {
    const all = [...this.#watched.values()];
    const active = new Set(
      all.filter(({ answer }) => answer === 'answered').map(({ target }) => target.balancer),
    );
    return new Map(
      all.map(({ target, answer, missed }) => {
        const isRecent = missed !== null && missed.to - missed.from < FAILOVER_MS;
        const mayReturn = active.has(target.balancer) && (target.isIdle || isRecent);
        return [target.address, answer === 'silent' && mayReturn ? 'answered' : answer];
      }),
    );
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#watched.size > 0) {
      const due = this.#due();
      if (due.length > 0) await this.#probe(due);
      if (![...this.#watched.values()].some(isInDoubt)) await sleep(this.#deps.clock, PAUSE_MS);
    }
    this.#isRunning = false;
  }

  #due(): readonly Watched[] {
    const now = this.#deps.clock.now();
    const all = [...this.#watched.values()];
    const answered = all.filter(({ answer }) => answer === 'answered');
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
    const outcomes = await findAnswers(due.map(({ target }) => target.address));
    const before = this.#answers();
    for (const [at, watched] of due.entries()) {
      if (outcomes[at] === 'silent') {
        const { count = 0, from = startedAt } = watched.missed ?? {};
        watched.missed = { count: count + 1, from, to: clock.now() };
        if (count + 1 >= MIN_MISSES && clock.now() - from >= SILENCE_MS) watched.answer = 'silent';
      } else {
        watched.missed = null;
        watched.answer = outcomes[at] === 'answered' ? 'answered' : 'unknown';
      }
    }
    if ([...this.#answers()].some(([address, it]) => before.get(address) !== it)) this.#onChange();
  }
}

function isInDoubt({ answer, missed }: Watched): boolean {
  return answer === 'checking' || (missed !== null && answer !== 'silent');
}
