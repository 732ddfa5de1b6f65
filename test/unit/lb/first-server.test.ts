/** The mark of a cluster that waits for its first API server: when it goes, and stays gone. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { awaitFirstServer, type FirstServerDeps } from '../../../src/lb/agent/first-server.ts';
import type { LbController } from '../../../src/lb/controller.ts';
import { VirtualClock } from '../cluster/cluster.ts';

type View = ReturnType<LbController['view']>;

const clock = new VirtualClock();

test('the first healthy API server ends the wait, across restarts of the agent', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-first-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const mark = join(folder, 'mark');
  writeFileSync(mark, '');
  let view: View = [];
  const listeners = new Set<() => void>();
  const lb = {
    view: (only: (frontend: never) => boolean = () => true) =>
      view.filter((each) => only(each as never)),
    onChange(listener: () => void) {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
  const see = (name: string, port: number, state: string): void => {
    view = [{ name, port, backends: [{ name: 'n1', state }] }] as unknown as View;
    for (const listener of listeners) listener();
  };

  const spec = { frontends: [{ name: 'ingress', port: 443 }] };
  const alone = {
    view: () => ({ leader: 'n1', selfId: 'n1', state: { spec } }),
    onView: () => () => undefined,
  };
  const start = () =>
    awaitFirstServer({
      mark,
      lb,
      clock,
      log: silentLogger,
      node: alone as unknown as FirstServerDeps['node'],
      statusOf: () => Promise.reject(new Error('there is nobody to ask')),
    });
  const waits = start();
  assert.equal(waits(), false, 'no frontend is for API servers');
  spec.frontends.push({ name: 'kube-apiserver', port: 8443 });
  see('kube-apiserver', 8443, 'down');
  see('kube-apiserver', 8443, 'degraded');
  see('ssh', 22, 'up');
  assert.deepEqual([waits(), existsSync(mark)], [true, true]);
  assert.equal(start()(), true, 'also after a restart');
  see('kube-apiserver', 8443, 'up');
  assert.deepEqual([waits(), existsSync(mark)], [false, false]);
  see('kube-apiserver', 8443, 'down');
  assert.equal(waits(), false);
  assert.equal(start()(), false, 'also after a restart');
  assert.equal(listeners.size, 0);
});

test('a host without health checks learns of the first API server from its leader', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-first-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const mark = join(folder, 'mark');
  writeFileSync(mark, '');
  const view = { leader: 'n1', selfId: 'n2' };
  const listeners = new Set<(seen: typeof view) => void>();
  const node = {
    view: () => view,
    onView(listener: (seen: typeof view) => void) {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
  const answers: (() => ReturnType<FirstServerDeps['statusOf']>)[] = [
    // The first leader is unreachable. The second waits too, until its API server has started.
    () => Promise.reject(new Error('not now')),
    async () => ({ verdict: 'degraded', waitingFor: 'first-api-server' }),
    async () => ({ verdict: 'down', waitingFor: null }),
  ];
  const asked: string[] = [];
  const waits = awaitFirstServer({
    mark,
    clock,
    log: silentLogger,
    node: node as unknown as FirstServerDeps['node'],
    lb: { view: () => [], onChange: () => () => undefined },
    statusOf(id) {
      asked.push(id);
      return answers.shift()?.() ?? Promise.reject(new Error('asked too often'));
    },
  });
  for (const leader of ['n1', 'n3']) {
    view.leader = leader;
    for (const listener of listeners) listener(view);
    await clock.advance(5_000);
  }
  await clock.advance(60_000);

  assert.deepEqual([asked, waits()], [['n1', 'n3', 'n3'], false]);
  assert.equal(existsSync(mark), false);
  assert.equal(listeners.size, 0);
});
