/**
 * `make bench-idle-services`: idle CPU and memory with 20 Services, compared with the last release.
 * Clusters of both versions run at the same time, each with a real API server and kube-proxy.
 * Each has three voters and a speaker, which all serve a spread Service.
 *
 *     CLUSTERS=2   per version
 *     ROUNDS=4     of 30 s each
 *     TIMING=wan   instead of lan
 */

import { cpSync, symlinkSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { join } from 'node:path';
import { root } from '../packaging/bundle.ts';
import { defined } from '../src/base/assert.ts';
import { statusOf } from '../test/lab/harness/agent-view.ts';
import { lasting } from '../test/lab/harness/clock.ts';
import { HTTP_PORT } from '../test/lab/harness/endpoints.ts';
import type { Host } from '../test/lab/harness/host.ts';
import { addNode } from '../test/lab/harness/kube-node.ts';
import { createLab, type Lab } from '../test/lab/harness/lab.ts';
import { ProxiedCluster } from '../test/lab/harness/proxied-cluster.ts';
import { buildRelease, releases } from '../test/lab/harness/released-build.ts';
import { untilHealthy } from '../test/lab/harness/service.ts';
import { table } from '../test/lab/harness/story.ts';
import { retime } from './failover/contender.ts';
import { usageOf } from './idle/usage.ts';

const SERVICES = 20;
const SETTLE_MS = 60_000;
const ROUND_SECONDS = 30;
const CURRENT = 'this build';
const figures = ['CPU %', 'RSS MB'] as const;
const pairs = Number(process.env.CLUSTERS ?? 2);
const rounds = Number(process.env.ROUNDS ?? 4);
if (![pairs, rounds].every((it) => Number.isInteger(it) && it > 0)) {
  throw new Error('CLUSTERS and ROUNDS must be positive integers');
}

interface Member {
  readonly version: string;
  readonly host: Host;
}

interface Sample extends Record<(typeof figures)[number], number> {
  readonly version: string;
  readonly role: string;
}

/** In the checkout, only this build would have a compile cache. Returns the launcher. */
function copyBuild(directory: string): string {
  for (const name of ['bin', 'dist']) {
    cpSync(join(root, name), join(directory, name), { recursive: true });
  }
  symlinkSync(join(root, 'node_modules'), join(directory, 'node_modules'));
  return join(directory, 'bin/holdfast');
}

async function start(lab: Lab): Promise<ProxiedCluster> {
  const cluster = await ProxiedCluster.form(lab, 'voter');
  // Its IPv4 backends would need proxy processes, which a usual cluster does not run.
  await lab.host('n1').must(['vip', 'remove', defined(lab.vips[1], 'an IPv6 VIP'), '--yes']);
  await cluster.addNodes();
  const speaker = lab.host('n4');
  await cluster.raft.join(speaker, lab.host('n1'), ['--role', 'speaker']);
  await addNode(cluster.api, speaker);
  cluster.startProxy(speaker);
  // The readiness probe of the chart's pods.
  const probe = `curl -s --noproxy '*' -o /dev/null http://127.0.0.1:${HTTP_PORT}/readyz`;
  speaker.spawn(['sh', '-c', `while sleep 2; do ${probe}; done`], { log: 'readiness' });
  const names = Array.from({ length: SERVICES }, (_, at) => `web-${at}`);
  const spread = {
    spec: { externalTrafficPolicy: 'Local' },
    annotations: { 'holdfast/spread': 'true' },
  };
  for (const [at, name] of names.entries())
    await cluster.expose(name, [1, 2, 3, 4], at === 0 ? spread : {});
  await cluster.served(names);
  return cluster;
}

async function roleOf(host: Host): Promise<string> {
  return (await statusOf(host)).self.role ?? 'removed';
}

async function measure(members: readonly Member[]): Promise<readonly Sample[]> {
  const roles = (): Promise<string[]> => Promise.all(members.map(({ host }) => roleOf(host)));
  const rolesBefore = await roles();
  await lasting(SETTLE_MS);
  const samples: Sample[] = [];
  for (let round = 1; round <= rounds; round++) {
    console.error(`round ${round}`);
    const before = members.map(({ host }) => usageOf([host.agent]).cpuSeconds);
    await lasting(ROUND_SECONDS * 1_000);
    for (const [at, { version, host }] of members.entries()) {
      const { cpuSeconds, rssMb } = usageOf([host.agent]);
      const percent = (100 * (cpuSeconds - (before[at] ?? 0))) / ROUND_SECONDS;
      samples.push({ version, role: rolesBefore[at] ?? '', 'CPU %': percent, 'RSS MB': rssMb });
    }
  }
  if (`${await roles()}` !== `${rolesBefore}`) throw new Error('a leader changed during the run');
  return samples;
}

function mean(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value) / values.length;
}

function summary(values: readonly number[]): string {
  const range = [Math.min(...values), Math.max(...values)].map((value) => value.toFixed(2));
  return `${mean(values).toFixed(2)} (${range.join(' to ')})`;
}

const release = defined(releases.at(-1), 'a release');
const released = await buildRelease(release);
await using copy = await mkdtempDisposable(join(root, '.cache/idle-'));
const programs = Object.entries({ [release.version]: released, [CURRENT]: copyBuild(copy.path) });
await using labs = new AsyncDisposableStack();
const clusters = new Map<ProxiedCluster, string>();
for (let pair = 1; pair <= pairs; pair++) {
  console.error(`starting pair ${pair}`);
  // Together, because memory use depends on an agent's age.
  await Promise.all(
    programs.map(async ([version, program]) => {
      const lab = labs.use(await createLab({ hosts: 4, ipv6: true, program }));
      clusters.set(await start(lab), version);
    }),
  );
}
for (const { raft, members } of clusters.keys()) {
  await retime(raft, process.env.TIMING === 'wan' ? 'wan' : 'lan');
  await untilHealthy(members);
}
const samples = await measure(
  [...clusters].flatMap(([{ lab }, version]) => lab.hosts.map((host) => ({ version, host }))),
);
const rows = figures.flatMap((figure) =>
  ['leader', 'follower', 'speaker'].map((role) => {
    const of = (version: string): number[] =>
      samples.filter((it) => it.role === role && it.version === version).map((it) => it[figure]);
    const [old, now] = [of(release.version), of(CURRENT)];
    return [figure, role, summary(old), summary(now), (mean(now) / mean(old)).toFixed(3)];
  }),
);
console.log(table([['', '', release.version, CURRENT, 'ratio'], ...rows]));
