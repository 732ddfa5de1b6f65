/** Updates of a table run one at a time, and the newest state always comes last. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { BackgroundUpdates, type Update } from '../../../src/linux/nftables/background-updates.ts';

function stage() {
  const started: string[] = [];
  const failed: string[] = [];
  let running = Promise.withResolvers<void>();
  const updates = new BackgroundUpdates();
  const covering = (script: string): Update => ({
    run: () => {
      started.push(script);
      running = Promise.withResolvers<void>();
      return running.promise;
    },
    addresses: new Set(script),
    onFailure: () => failed.push(script),
  });
  const finish = (error?: Error): Promise<void> => {
    if (error === undefined) running.resolve();
    else running.reject(error);
    return setImmediate();
  };
  const lagging = (): string => [...'abc'].filter((each) => updates.lags(each)).join('');
  updates.reset(covering('a'));
  return { updates, started, failed, covering, finish, lagging };
}

test('a new address lags until its update has ended, and only the newest one waits', async () => {
  const { updates, started, covering, finish, lagging } = stage();
  for (const script of ['ab', 'a', 'abc']) updates.request(covering(script));
  assert.equal(lagging(), 'bc');
  await finish();
  assert.equal(lagging(), 'c');
  await finish();
  assert.equal(lagging(), '');
  assert.deepEqual(started, ['ab', 'abc']);
});

test('a table that was replaced meanwhile is written again', async () => {
  const { updates, started, covering, finish, lagging } = stage();
  updates.request(covering('ab'));
  updates.reset(covering('ac'));
  assert.equal(lagging(), 'bc');
  await finish();
  await finish();
  assert.deepEqual(started, ['ab', 'ac']);
});

test('only the failure of the newest update is reported', async () => {
  const { updates, failed, covering, finish } = stage();
  updates.request(covering('ab'));
  updates.request(covering('abc'));
  await finish(new Error('refused'));
  await finish(new Error('refused'));
  updates.request(covering('ac'));
  updates.reset(null);
  await finish(new Error('no such table'));
  assert.deepEqual(failed, ['abc']);
});

test('an urgent step overtakes the running update, and its own update follows both', async () => {
  const { updates, started, covering, finish, lagging } = stage();
  const [steps, ends] = [[] as string[], [] as (() => void)[]];
  const urgently = (script: string): Update => ({
    ...covering(script),
    urgent: () => {
      steps.push(script);
      return new Promise((resolve) => ends.push(resolve));
    },
  });
  updates.request(covering('ab'));

  updates.request(urgently('c'));
  updates.request(urgently('ac'));
  assert.deepEqual(steps, ['c']);
  assert.equal(lagging(), 'abc', 'the first step may remove a');
  await finish();
  ends[0]?.();
  await setImmediate();
  assert.deepEqual([steps, started, lagging()], [['c', 'ac'], ['ab'], 'abc']);
  ends[1]?.();
  await setImmediate();
  await finish();

  assert.deepEqual(
    [started, updates.covers('a'), updates.covers('b')],
    [['ab', 'ac'], true, false],
  );
});
