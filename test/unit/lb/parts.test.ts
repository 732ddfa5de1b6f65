/** A large assignment reaches a worker process in parts, whole and in order. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { joiningParts, sendingInParts } from '../../../src/lb/worker/parts.ts';
import { HurriedClock } from '../base/hurried-clock.ts';

function assignOf(frontends: number): object {
  const assignments = Array.from({ length: frontends }, (_, index) => ({
    frontend: { name: `f${index}`, backends: [{ port: index }] },
  }));
  return { kind: 'assign', leads: true, assignments };
}

test('large assignments are split, and later messages wait for them', async () => {
  const clock = new HurriedClock();
  const received: unknown[] = [];
  const join = joiningParts((message) => received.push(message));
  let longest = 0;
  const send = (message: unknown): void => {
    const text = JSON.stringify(message);
    longest = Math.max(longest, text.length);
    join(JSON.parse(text));
  };
  const nothing = (): void => undefined;
  const worker = sendingInParts(clock, {
    spawn: () => ({ pid: 1, send, onMessage: nothing, onExit: nothing, kill: nothing }),
  }).spawn();
  const messages = [assignOf(2), assignOf(300), { kind: 'ping' }, assignOf(400), assignOf(1)];

  for (const message of messages) worker.send(message);
  assert.deepEqual(received, messages.slice(0, 1));
  await clock.drain();
  assert.deepEqual(received, messages);
  assert.equal(longest, JSON.stringify(messages[0]).length);

  worker.send({ kind: 'ping' });
  assert.equal(received.length, messages.length + 1);
});
