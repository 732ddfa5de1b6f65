/**
 * One seed of the Service control loop: plays the scenario's steps, heals the faults, and waits
 * until nothing moves. The clients connect twice a second throughout.
 *
 * A step is followed by the next one as soon as its own wait is over and no rule finds anything
 * wrong, so a seed spends little time idle. What stays wrong for too long fails the seed.
 */
import type { Millis } from '../../../src/base/clock.ts';
import { pick } from '../../../src/base/prng.ts';
import type { Outcome } from '../simulation.ts';
import type { World } from '../world.ts';
import { type Client, Clients, concerns } from './clients.ts';
import { excusesOf, type Situation } from './exceptions.ts';
import { generate } from './generate.ts';
import {
  allowedMs,
  disturbed,
  hiddenDifferences,
  lastingAlarms,
  unserved,
  untruths,
  type Wrong,
} from './rules.ts';
import { describeDesired, describeScenario, type Scenario, type Step } from './scenario.ts';
import { buildSite } from './site.ts';
import { type ActiveFault, noop, Steps } from './steps.ts';

const TICK_MS: Millis = 500;
/** The pause before `status` is read again, if it was untrue. */
const STATUS_MS: Millis = 2_000;
/** An edit can take effect this late, when it ends a reservation of an address. */
const EDIT_LASTS_MS: Millis = 45_000;

export async function runLoop(world: World): Promise<Outcome> {
  const scenario = generate(world.random('scenario'));
  const options = describeScenario(scenario);
  world.note('WORLD', `seed ${world.seed}: ${options}`);
  // As in the agent's process, a rejection that nothing handles is a crash.
  const crash = (error: unknown): void =>
    world.fail('no-crash', (error instanceof Error && error.stack) || `${error}`);
  process.on('unhandledRejection', crash);
  try {
    await new Run(world, scenario).play();
  } finally {
    process.off('unhandledRejection', crash);
  }
  const { seed, failure, trace, events, now: lasted, excused, exercised } = world;
  const ofRaft = {
    tenures: 0,
    committed: 0,
    recoveredMs: null,
    drill: null,
    mode: 'promised',
  } as const;
  const { hash, tail } = trace;
  return { seed, failure, hash, events, lasted, excused, exercised, options, tail, ...ofRaft };
}

class Run {
  readonly #world: World;
  readonly #scenario: Scenario;
  readonly #situation: Situation;
  /** What the last tick has seen. */
  #clients: readonly Client[] = [];
  /** When a step last began or ended. The time that a rule allows starts again then. */
  #changedAt: Millis = 0;
  /** For each check, since when each of its subjects has been wrong. */
  readonly #since = new Map<string, Map<string, Millis>>();
  #isUnserved = true;
  /** For rule 2, the address of each client that the latest edits and conflicts do not concern. */
  #unconcerned = new Map<string, string | undefined>();
  readonly #concernedAt = new Map<string, Millis>();
  /** Whether the last step was waited for, and no host has a fault. */
  #isCalm = false;

  constructor(world: World, scenario: Scenario) {
    const site = buildSite(world, scenario);
    const steps = new Steps(site, scenario.desired);
    this.#world = world;
    this.#scenario = scenario;
    this.#situation = { ...site, steps, clients: new Clients(site, steps) };
  }

  async play(): Promise<void> {
    const { world, machines, kubernetes, steps } = this.#situation;
    world.note('ADMIN', describeDesired(steps.desired));
    kubernetes.commit(steps.desired);
    const { takenVip } = this.#scenario;
    if (takenVip !== undefined) {
      world.note('ADMIN', `stray-device ${takenVip}`);
      steps.begin({ kind: 'stray-device', target: takenVip, lastsSteps: Infinity });
    }
    for (const { host } of machines) host.start();
    this.#tick();
    await this.#wait(1_000);
    const endsAfter = new Map<ActiveFault, number>();
    for (const [at, step] of this.#scenario.steps.entries()) {
      if (world.isOver) return;
      const fault = await this.#take(step);
      if (fault !== null) endsAfter.set(fault, at + fault.lastsSteps);
      await this.#wait(step.waitMs);
      const due = [...steps.faults].filter((it) => endsAfter.get(it) === at);
      if (due.length > 0) await this.#heal(due, step.waitMs && 1_000);
    }
    await this.#heal([...steps.faults], 0);
    await this.#settle();
  }

  async #take(step: Step): Promise<ActiveFault | null> {
    const { world, steps } = this.#situation;
    const { kind, waitMs, ...fields } = step;
    const what =
      kind === 'commit' ? describeDesired(step.desired) : Object.values(fields).join(' ');
    world.note('ADMIN', `${kind} ${what}`);
    this.#protectUnconcerned(step);
    this.#changedAt = world.now;
    const fault = 'target' in step ? steps.begin(step) : null;
    const isDone = 'target' in step ? fault !== null : await steps.operate(step);
    if (isDone) world.exercise(kind === 'commit' ? step.title : kind);
    else world.note('ADMIN', 'skipped');
    this.#changedAt = world.now;
    return fault;
  }

  async #heal(faults: readonly ActiveFault[], waitMs: Millis): Promise<void> {
    if (this.#world.isOver) return;
    for (const fault of faults) {
      this.#world.note('ADMIN', `ends ${fault.kind} ${fault.machines.map((it) => it.name)}`);
      if (fault.machines.length > 0) this.#unconcerned.clear();
      fault.heal();
    }
    this.#changedAt = this.#world.now;
    await this.#wait(waitMs);
  }

  /** Rule 2 applies to edits and to wrong evidence that meet a calm cluster, and to none else. */
  #protectUnconcerned(step: Step): void {
    const { world, steps } = this.#situation;
    const isHarmless = ['commit', 'stray-device', 'probe-policy'].includes(step.kind);
    const recently = world.now - EDIT_LASTS_MS;
    for (const client of this.#clients) {
      const { name, address, failure, canBeServed } = client;
      const isConcerned =
        step.kind === 'commit'
          ? concerns(steps.desired, step.desired, client)
          : 'target' in step && step.target === address;
      if (isConcerned) this.#concernedAt.set(name, world.now);
      const isAtRest = (this.#concernedAt.get(name) ?? -Infinity) < recently;
      if (!isHarmless || !isAtRest) this.#unconcerned.delete(name);
      else if (this.#isCalm && canBeServed && failure === null)
        this.#unconcerned.set(name, address);
    }
  }

  /** Lets `waitMs` pass, and then goes on until the clients are served and `status` is true. */
  async #wait(waitMs: Millis, isLast = false): Promise<void> {
    const { world, steps } = this.#situation;
    this.#isCalm = false;
    await world.run(world.now + Math.max(waitMs, TICK_MS), noop);
    if (waitMs === 0) return;
    while (!world.isOver && (this.#isUnserved || !(await this.#isStatusTrue(isLast))))
      await world.run(world.now + (this.#isUnserved ? TICK_MS : STATUS_MS), noop);
    this.#since.delete('verdict');
    this.#isCalm = [...steps.faults].every(({ machines }) => machines.length === 0);
  }

  /** Asks one member. As in the lab, a member without a leader is not judged. */
  async #isStatusTrue(isLast: boolean): Promise<boolean> {
    const { world, machines, steps } = this.#situation;
    if ([...steps.faults].some(({ kind }) => kind === 'storm')) return true;
    const members = machines.filter(
      ({ agent, faults }) => !faults.has('hung-agent') && agent?.brain.member.node.view().quorum,
    );
    if (members.length === 0 && !isLast) return true;
    const member = pick(world.random(`status ${world.now}`), members);
    const status = await steps.command(member, (it) => it.status({ linearizable: false }));
    if (status === undefined)
      return this.#judge('verdict', [{ rule: 'verdict', message: 'no status' }]);
    const wrong = untruths(status, this.#clients);
    return this.#judge('verdict', [
      ...wrong,
      ...(isLast ? lastingAlarms(status, this.#clients) : []),
    ]);
  }

  /** Rule 4: the log and the API server must come to rest, with conditions that are true. */
  async #settle(): Promise<void> {
    const { world, kubernetes, steps, network } = this.#situation;
    const activity = (): string => {
      const holders = this.#clients.map(({ address = '' }) => network.holdersOf(address)[0]?.name);
      return `log ${steps.leader?.host.applied}, ${kubernetes.api.writes} writes, on ${holders}`;
    };
    await this.#wait(1_000, true);
    const begunAt = world.now;
    let [last, quietSince] = [activity(), world.now];
    while (!world.isOver) {
      await world.run(world.now + TICK_MS, noop);
      if (activity() !== last) [last, quietSince] = [activity(), world.now];
      const wrong = this.#clients.flatMap((it) => hiddenDifferences(it, steps.desired, kubernetes));
      const isShown = this.#judge('conditions', wrong);
      if (isShown && !this.#isUnserved && world.now - quietSince >= this.#scenario.quietMs) return;
      const forMs = quietSince - begunAt;
      if (forMs > allowedMs({ rule: 'settles', message: last, forMs }))
        world.fail('settles', `the cluster is still changing: ${last}`);
    }
  }

  #tick(): void {
    const { world, kubernetes, steps, clients } = this.#situation;
    steps.tick(TICK_MS);
    kubernetes.tick();
    const before = this.#clients;
    this.#clients = clients.observe();
    for (const { name, failure } of this.#clients) {
      if (before.find((it) => it.name === name)?.failure !== failure)
        world.note('CLIENT', `${name}: ${failure ?? 'is served'}`);
    }
    this.#isUnserved = !this.#judge('served', this.#clients.flatMap(unserved));
    const wrong = this.#clients.flatMap((it) => disturbed(it, this.#unconcerned.get(it.name)));
    this.#judge('unrelated', wrong);
    world.after(TICK_MS, () => this.#tick());
  }

  /** Fails the seed if something has been wrong for too long. True if there is no need to wait. */
  #judge(check: string, found: readonly Wrong[]): boolean {
    const world = this.#world;
    const [before, since] = [this.#since.get(check), new Map<string, Millis>()];
    this.#since.set(check, since);
    const open = found.filter((wrong) => {
      const subject = wrong.client?.name ?? '';
      const from = Math.max(before?.get(subject) ?? world.now, this.#changedAt);
      const violation = { ...wrong, forMs: world.now - from };
      const [excuse] = excusesOf(wrong, this.#situation);
      if (excuse !== undefined) {
        world.exercise(excuse.name);
        return excuse.isBrief === true;
      }
      since.set(subject, from);
      if (violation.forMs > allowedMs(violation)) world.fail(wrong.rule, wrong.message);
      return true;
    });
    return open.length === 0;
  }
}
