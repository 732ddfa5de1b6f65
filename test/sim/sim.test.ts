/**
 * The simulator in the fast gate: some seeds, and the proof that a seed fixes the run. `make sim`
 * and `make test` run many more.
 */
import { strict as assert } from 'node:assert';
import { describe, test } from 'node:test';
import {
  FIRST_KEEP_SEED,
  FIRST_LOOP_SEED,
  FIRST_REPAIR_SEED,
  FIRST_SERVICE_SEED,
  FIRST_STANDBY_SEED,
  repairFaultKinds,
} from './options.ts';
import { type Outcome, simulate } from './simulation.ts';

/** About 150 ms each; `make test-all` runs another 1,000. */
const SEEDS = 12;

/** Caches each seed's outcome, because several tests use the same run. */
const outcomes = new Map<number, Promise<Outcome>>();
function outcomeOf(seed: number): Promise<Outcome> {
  const outcome = outcomes.get(seed) ?? simulate(seed);
  outcomes.set(seed, outcome);
  return outcome;
}

describe('simulation', () => {
  test(`no seed from 1 to ${SEEDS} breaks a rule in its 3,000 events or more`, async () => {
    for (let seed = 1; seed <= SEEDS; seed++) {
      const { events, excused, failure, tail } = await outcomeOf(seed);
      if (failure === null) {
        // A violation outside the guarantee's assumptions ends a run early.
        assert.ok(
          events >= 3_000 || excused.length > 0,
          `seed ${seed} ended after ${events} events`,
        );
        continue;
      }
      const replay = `node test/sim/main.ts --seed ${seed}`;
      assert.fail([...tail.slice(-40), `seed ${seed} broke ${failure.rule}; ${replay}`].join('\n'));
    }
  });

  test('Service VIPs never have two holders, and all come back', async () => {
    for (let seed = FIRST_SERVICE_SEED; seed < FIRST_SERVICE_SEED + SEEDS; seed++) {
      assert.equal((await simulate(seed)).failure, null, `seed ${seed}`);
    }
  });

  test('VIPs are kept, adopted and yielded without a quorum, and two holders do not last', async () => {
    const exercised = new Set<string>();
    for (let seed = FIRST_KEEP_SEED; seed < FIRST_KEEP_SEED + SEEDS; seed++) {
      const outcome = await simulate(seed);
      assert.equal(outcome.failure, null, `seed ${seed}`);
      for (const what of outcome.exercised) exercised.add(what);
    }
    for (const what of ['kept VIP', 'adopted VIP', 'yielded VIP'])
      assert.ok(exercised.has(what), what);
  });

  test('standby threads renew leases, and break no rule', async () => {
    const outcomes: Outcome[] = [];
    for (let at = 0; at < SEEDS; at++) outcomes.push(await simulate(FIRST_STANDBY_SEED + at));

    for (const { failure, seed } of outcomes) assert.equal(failure, null, `seed ${seed}`);
    assert.ok(outcomes.some(({ exercised }) => exercised.includes('standby renewal')));
  });

  test('voters are demoted amid partitions and power cuts, and no rule breaks', async () => {
    const outcomes: Outcome[] = [];
    for (let at = 0; at < SEEDS; at++) outcomes.push(await simulate(FIRST_REPAIR_SEED + at));

    for (const { failure, seed } of outcomes) assert.equal(failure, null, `seed ${seed}`);
    const demoting = outcomes.filter(({ exercised }) => exercised.includes('demotion'));
    const covered = new Set(demoting.flatMap(({ exercised }) => exercised));
    for (const kind of repairFaultKinds) assert.ok(covered.has(kind), kind);
  });

  // Each broke a rule when it was found. Later changes of the faults change what a seed does.
  for (const [seed, found] of [
    [910, 'a claim in the term in which the whole machine was paused'],
    [1600, 'an address that the kernel refused to take away, its fence gone'],
    [1455, 'members removed until only a witness was left'],
    [587, 'a learner that waits beside a lone witness'],
    [1100, 'a quorum lost for good with the disk of the last who knew'],
    [1028, 'a member drained by what was asked long before all was healed'],
    [1426, 'links that a fault gave back in the middle of a drill'],
    [1700, 'a process killed while it drops a VIP that lost its fence'],
    [4589, 'a late heartbeat of an older term, echoed as a round of a newer one'],
    [4717, 'a joiner that was removed and asks for ever'],
    [46703, 'a removal of the leader, asked for in the faults and taken to be over'],
  ] as const) {
    test(`seed ${seed}, which found ${found}`, async () => {
      assert.equal((await simulate(seed)).failure, null);
    });
  }

  test('the same seed gives the same run, event by event', async () => {
    for (const seed of [3, 11, 42]) {
      const first = await outcomeOf(seed);
      const second = await simulate(seed);

      assert.equal(second.hash, first.hash);
      assert.equal(second.events, first.events);
    }
  });

  test('the Service control loop breaks no rule, and a seed fixes its run too', async () => {
    for (let seed = FIRST_LOOP_SEED; seed < FIRST_LOOP_SEED + 4; seed++) {
      const [first, second] = [await simulate(seed), await simulate(seed)];
      assert.equal(first.failure, null, `seed ${seed}`);
      assert.equal(second.hash, first.hash, `seed ${seed}`);
    }
  });

  test('wall clocks change nothing, however they jump', async () => {
    let jumped = 0;
    for (let seed = 1; seed <= 40 && jumped < 3; seed++) {
      const outcome = await outcomeOf(seed);
      if (!outcome.exercised.includes('wall-clock')) continue;
      jumped++;
      const steady = await simulate(seed, undefined, undefined, 'true');
      assert.equal(steady.hash, outcome.hash, `seed ${seed}`);
    }
    assert.ok(jumped >= 3, `only ${jumped} seeds of 40 set the wall clock`);
  });

  test('another seed gives another run', async () => {
    const [one, two] = [await outcomeOf(1), await outcomeOf(2)];

    assert.notEqual(one.hash, two.hash);
  });

  test('the VIP is claimed and moves while faults go on', async () => {
    let tenures = 0;
    for (let seed = 1; seed <= 10; seed++) tenures += (await outcomeOf(seed)).tenures;

    assert.ok(tenures > 20, `only ${tenures} tenures in 10 seeds`);
  });
});
