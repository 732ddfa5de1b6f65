/** The worker that only probes: in this loop while that is light, and else in a real thread. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { systemClock } from '../../../src/base/clock.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { HealthCheck } from '../../../src/lb/ports.ts';
import { createHealthCheckHost, isLight } from '../../../src/lb/worker/health-check-worker.ts';
import type { BackendReport, FromWorker } from '../../../src/lb/worker/protocol.ts';
import { threadHost } from '../../../src/process/thread-host.ts';
import { patienceMs, until } from '../../lab/harness/clock.ts';
import { Backend, frontendOf, TCP_CHECK } from './world.ts';

const entry = fileURLToPath(new URL('../../../src/lb/process/main.ts', import.meta.url));
const light: HealthCheck = { ...TCP_CHECK, intervalMs: 100, timeoutMs: patienceMs };
const heavy: HealthCheck = { ...light, intervalMs: 20 };

async function stage(t: TestContext, spawnThread = threadHost(entry).spawn) {
  const backend = await new Backend('a').start();
  const spawn = t.mock.fn(spawnThread);
  const parts = { clock: systemClock(), random: prng(1), log: silentLogger, threads: { spawn } };
  const worker = createHealthCheckHost(parts).spawn();
  t.after(() => {
    worker.kill();
    backend.stop();
  });
  const seen: BackendReport[] = [];
  worker.onMessage((raw) => {
    const message = raw as FromWorker;
    if (message.kind === 'report') seen.push(...message.frontends.flatMap((it) => it.backends));
  });
  const assign = (healthCheck: HealthCheck): void => {
    const frontend = frontendOf([backend.desired()], { healthCheck });
    const assignments = [{ frontend, carries: false, preferredPort: 0, preferred: [] }];
    worker.send({ kind: 'assign', leads: true, assignments });
  };
  const finds = (state: string): Promise<boolean> =>
    until(() => seen.at(-1)?.state === state, { what: `the backend to be ${state}` });
  const ended = new Promise<string>((resolve) => worker.onExit(resolve));
  return { backend, worker, seen, assign, finds, ended, threads: () => spawn.mock.callCount() };
}

test('few probes need no thread', async (t) => {
  const { backend, worker, assign, finds, ended, threads } = await stage(t);
  assign(light);
  await finds('up');
  backend.stop();
  await finds('down');
  worker.send({ kind: 'drain', graceMs: 0 });

  assert.equal(await ended, 'has exited');
  assert.equal(threads(), 0);
});

test('many probes move to a thread, which keeps the results so far', async (t) => {
  const { backend, worker, seen, assign, finds, ended, threads } = await stage(t);
  assign(light);
  await finds('up');
  const before = seen.splice(0).at(-1);
  assign(heavy);
  await finds('up');
  assert.deepEqual(seen[0], before);

  backend.stop();
  await finds('down');
  worker.send({ kind: 'drain', graceMs: 0 });
  assert.equal(await ended, 'exited with status 0');
  assert.equal(threads(), 1);
});

test('a thread that fails to start ends the worker, not the agent', async (t) => {
  const { assign, ended } = await stage(t, () => {
    throw new Error('no more threads');
  });
  assign(heavy);

  assert.match(await ended, /^failed: .*no more threads/);
});

test('a light load is up to ten probes at once and per second, without verification', () => {
  const of = (backends: number, check: Partial<HealthCheck> = {}) =>
    frontendOf(Array(backends).fill(new Backend('a').desired()), {
      healthCheck: { ...light, intervalMs: 1_000, ...check },
    });

  assert.equal(isLight([of(5), of(5)]), true);
  assert.equal(isLight([of(5), of(6)]), false);
  assert.equal(isLight([of(11, { intervalMs: 60_000 })]), false);
  assert.equal(isLight([of(3, { intervalMs: 250 })]), false);
  assert.equal(isLight([of(1, { caFile: '/ca.crt' })]), false);
  assert.equal(isLight([of(1, { systemTrust: true })]), false);
});
