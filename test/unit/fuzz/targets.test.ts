/** Keeps the targets of `make fuzz` working, with a few inputs each. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inspect } from 'node:util';
import { inputOf, outcomeOf } from '../../fuzz/inputs.ts';
import { operatingError, type Target } from '../../fuzz/target.ts';
import { targets } from '../../fuzz/targets.ts';

const INPUTS = 50;

for (const target of targets) {
  test(`${target.name} accepts its samples, and throws no undeclared error for damaged ones`, () => {
    assert.ok(target.samples.length > 0);
    for (const sample of target.samples) assert.equal(outcomeOf(target, sample), 'accepted');
    for (let number = 0; number < INPUTS; number++) {
      const outcome = outcomeOf(target, inputOf(target, 1, number));
      const replay = `make fuzz TARGET=${target.name} SEED=1 INPUT=${number}`;
      assert.equal(typeof outcome, 'string', `${replay}\n${inspect(outcome)}`);
    }
  });
}

test('the fuzzer finds a read beyond the end, and its seed and number replay the input', () => {
  const careless: Target = {
    name: 'careless',
    samples: [Buffer.of(1, 0, 0)],
    parse: (input) => input.readUInt16BE(input[0]) === 0,
    mayThrow: operatingError('bad-request'),
  };
  const inputsOf = (seed: number): Buffer[] =>
    Array.from({ length: INPUTS }, (_, number) => inputOf(careless, seed, number));
  const outcomes = inputsOf(1).map((input) => outcomeOf(careless, input));

  assert.ok(outcomes.some((it) => typeof it === 'object' && it.undeclared instanceof RangeError));
  assert.deepEqual(inputsOf(1), inputsOf(1));
  assert.notDeepEqual(inputsOf(1), inputsOf(2));
});
