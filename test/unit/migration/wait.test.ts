/** How the steps of a migration wait for an agent that is busy. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OperatingError } from '../../../src/base/errors.ts';
import { waitUntil } from '../../../src/migration/cli/deps.ts';
import { ManualClock } from '../lb/manual-clock.ts';

/** `done`, or the message of the error that ends the wait. */
async function afterFailures(code: string, failures: number): Promise<string> {
  const clock = new ManualClock();
  let polls = 0;
  const condition = async (): Promise<boolean> => {
    if (polls++ < failures) throw new OperatingError({ code, message: code });
    return true;
  };
  const wait = { withinMs: 1_000, problem: () => 'never', hint: '' };
  const result = waitUntil(clock, condition, wait).then(
    () => 'done',
    (error: Error) => error.message,
  );
  await clock.advance(2_000);
  return result;
}

test('a late reply ends a wait only at its deadline, and another error at once', async () => {
  assert.equal(await afterFailures('timeout', 2), 'done');
  assert.equal(await afterFailures('timeout', 1_000), 'timeout');
  assert.equal(await afterFailures('internal', 1), 'internal');
});
