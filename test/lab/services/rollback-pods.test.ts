/** What pods do after a rollback or a restore, against a real API server. */
import assert from 'node:assert/strict';
import { cpSync, existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { askStatus } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { PodRelease, podObjects } from '../harness/pod-release.ts';
import { untilStatus } from '../harness/service.ts';

function untilVoters(host: Host, count: number): Promise<unknown> {
  return untilStatus(
    host,
    `a quorum of ${count} voters`,
    ({ cluster, members }) =>
      cluster.quorum === true && members.filter(({ role }) => role === 'voter').length === count,
  );
}

test("a diverged voter's pod waits until it is removed, and sets its log aside", async () => {
  await using lab = await createLab({ hosts: 3 });
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const release = await PodRelease.install(await KubeApi.start(lab.client));
  const stopAll = (): Promise<unknown> => Promise.all(lab.hosts.map((it) => release.stop(it)));
  const start = async (...hosts: Host[]): Promise<void> => {
    await Promise.all(hosts.map((host) => release.start(host, 'voter')));
    for (const host of hosts) await untilVoters(host, 3);
  };
  await using _pods = { [Symbol.asyncDispose]: async () => void (await stopAll()) };
  for (const host of lab.hosts) await release.addNode(host, 'voter');
  await start(n1, n2, n3);
  await stopAll();
  for (const { dataDir } of [n1, n2]) cpSync(dataDir, `${dataDir}.copy`, { recursive: true });
  await start(n1, n2, n3);
  await n1.must(['pool', 'add', 'lost', '10.77.0.230']);
  await untilStatus(n3, 'the pool', ({ services }) => services?.pools.length === 1);
  await stopAll();
  for (const { dataDir } of [n1, n2]) {
    rmSync(dataDir, { recursive: true });
    cpSync(`${dataDir}.copy`, dataDir, { recursive: true });
  }
  await start(n1, n2);
  await n1.must(['pool', 'add', 'new', '10.77.0.231']);
  await release.start(n3, 'voter');

  const remedy = /get spec --local --node n3.*member remove n3/;
  await untilFinding([n3], 'unknown', 'log-rolled-back', remedy);
  await untilFinding([n1, n2], 'degraded', 'log-rolled-back', remedy);
  await n1.must(['member', 'remove', 'n3']);
  await untilVoters(n3, 3);
  const aside = readdirSync(n3.dataDir).filter((name) => name.startsWith('raft-'));
  assert.deepEqual(
    aside.map((name) => existsSync(join(n3.dataDir, name, 'log'))),
    [true],
  );
});

test('a speaker pod follows a voter that was restored on an empty host', async () => {
  await using lab = await createLab({ hosts: 2 });
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const api = await KubeApi.start(lab.client);
  const release = await PodRelease.install(api);
  await using _pod = { [Symbol.asyncDispose]: () => release.stop(n2) };
  const own = ['--name=n1', '--advertise', n1.address];
  const kubeconfig = ['--kubeconfig', api.kubeconfig];
  const untilJoined = (): Promise<unknown> =>
    until(
      async () => {
        const [voter, speaker] = await Promise.all([askStatus(n1), askStatus(n2)]);
        return speaker.cluster.quorum === true && speaker.cluster.id === voter.cluster.id;
      },
      { everyMs: 500, what: 'the speaker to join', saw: () => release.log(n2).slice(-2_000) },
    );
  await n1.must(['init', ...own]);
  await n1.startAgent();
  await n1.must(['kubernetes', 'connect', '--no-discovery', ...kubeconfig]);
  await release.addNode(n2, 'speaker');
  // No kubelet starts the pod here, so the command's wait for it expires.
  const flags = ['--image', 'registry.example/holdfast', '--timeout', '1s', '--yes'];
  await n1.cli(['kubernetes', 'add-speakers', ...flags, ...kubeconfig]);
  await api.call('GET', `${podObjects}/secrets/holdfast-speaker`);
  await release.start(n2, 'speaker');
  await untilJoined();

  const file = join(lab.directory, 'cluster.snap');
  await n1.must(['snapshot', 'save', file]);
  await n1.stopAgent();
  await n1.must(['reset', '--yes']);
  await n1.must(['snapshot', 'restore', file, '--yes', ...own]);
  await n1.startAgent();
  await n1.must(['kubernetes', 'set', ...kubeconfig]);
  await untilJoined();
});
