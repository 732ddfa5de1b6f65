/** A relay that begins with its first listener: when it starts, and what it is told then. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { relayLater } from '../../../src/lb/tcp/relay-later.ts';
import type { FromRelay, ToRelay } from '../../../src/lb/tcp/relay-protocol.ts';

test('the thread starts with the first listener, and knows every plan that still holds', () => {
  const told: ToRelay[] = [];
  const heard: FromRelay[] = [];
  let starts = 0;
  let say: (message: FromRelay) => void = () => undefined;
  const relay = relayLater(() => {
    starts++;
    return {
      post: (message) => void told.push(message),
      onMessage: (listener) => {
        say = listener;
      },
    };
  });
  const planOf = (proxy: number, scheduler: 'weighted' | 'round-robin'): ToRelay => {
    return { kind: 'plan', proxy, plan: { scheduler, backends: [] } };
  };

  relay.onMessage((message) => heard.push(message));
  relay.post(planOf(1, 'weighted'));
  relay.post(planOf(1, 'round-robin'));
  relay.post(planOf(2, 'weighted'));
  relay.post({ kind: 'reset', proxy: 2 });
  relay.post({ kind: 'leave', proxy: 2 });
  assert.equal(starts, 0);
  relay.post({ kind: 'open', proxy: 1, listener: 7 });
  relay.post({ kind: 'reset', proxy: 1 });
  const failure = { kind: 'refused', reason: 'no' } as const;
  say({ kind: 'failed', proxy: 1, backend: 'n1', failure });

  assert.equal(starts, 1);
  assert.deepEqual(told, [
    planOf(1, 'round-robin'),
    { kind: 'open', proxy: 1, listener: 7 },
    { kind: 'reset', proxy: 1 },
  ]);
  assert.deepEqual(
    heard.map(({ kind }) => kind),
    ['counts', 'failed'],
  );
});
