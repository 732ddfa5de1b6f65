/**
 * `make bench-restart`: what clients see while API servers restart behind a separate load balancer
 * host, with Holdfast's `nftables` data path and with HAProxy. It then compares the throughput with
 * that of the last release, to show what the rules for retries cost. It exits with 1 if a
 * connection through Holdfast fails.
 *
 *     RATE=100 node bench/restart.ts   new connections per second during the restarts
 *     ROUNDS=10 node …                 turns of a second for each kind of throughput
 */
import { defined } from '../src/base/assert.ts';
import { carriedBy } from '../test/lab/harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../test/lab/harness/api-server.ts';
import { lasting, monotonicMs } from '../test/lab/harness/clock.ts';
import { Cluster } from '../test/lab/harness/cluster.ts';
import { quantile } from '../test/lab/harness/gaps.ts';
import { startHaproxy } from '../test/lab/harness/haproxy.ts';
import type { Host } from '../test/lab/harness/host.ts';
import { createLab, type Lab } from '../test/lab/harness/lab.ts';
import { buildRelease, releases } from '../test/lab/harness/released-build.ts';
import { changeSpec } from '../test/lab/harness/spec.ts';
import { duration, table } from '../test/lab/harness/story.ts';
import { type Contender, haproxy } from './balancing/contenders.ts';
import { holdfast } from './balancing/holdfast.ts';
import { bulk, requests } from './balancing/load.ts';
import { createScenes } from './balancing/scene.ts';
import { setting } from './balancing/turns.ts';
import { sharesOf } from './brief.ts';
import { Clients } from './relay/clients.ts';
import { judge, type Verdict, WAIT_MS } from './relay/verdict.ts';

const RATE = setting('RATE', 100);
const ROUNDS = setting('ROUNDS', 10);
/** How long each server's port is closed, and the pause before the next server's turn. */
const CLOSED_MS = 4_000;
const PAUSE_MS = 4_000;
const QUIET_MS = 2_000;

/** Holdfast's default health check, and a migrated `inter 10s fall 3`. */
const CHECKS = [
  { name: 'Holdfast', port: 8443, healthCheck: {} },
  { name: 'Holdfast, 10 s checks', port: 8444, healthCheck: { interval: '10s', fall: 3 } },
] as const;

interface Balancer {
  readonly name: string;
  readonly address: string;
  readonly port: number;
}

async function startBalancers(lab: Lab, servers: readonly Host[]): Promise<readonly Balancer[]> {
  const [ours, theirs] = [lab.host('n4'), lab.host('n5')];
  const cluster = await Cluster.initialise(lab, ours);
  await cluster.settled();
  const backends = { static: servers.map(({ address }) => ({ address, port: apiServerPort })) };
  await changeSpec({ lab, cluster }, (spec) => {
    spec.frontends = CHECKS.map(({ port, healthCheck }) => {
      return { name: `api-${port}`, vip: lab.vip, port, backends, healthCheck };
    });
  });
  await carriedBy(ours, 'nftables');
  startHaproxy(servers, theirs, apiServerPort);
  return [
    ...CHECKS.map(({ name, port }) => ({ name, address: lab.vip, port })),
    { name: 'HAProxy', address: theirs.address, port: apiServerPort },
  ];
}

/** All balancers have the same servers, so each restart hits them all at once. */
async function measureRestarts(): Promise<readonly (Verdict & Balancer)[]> {
  await using lab = await createLab({ hosts: 5 });
  const hosts = lab.hosts.slice(0, 3);
  const servers = await ApiServer.startAll(hosts);
  await using running = new AsyncDisposableStack();
  const loaded: (readonly [Balancer, Clients])[] = [];
  for (const balancer of await startBalancers(lab, hosts)) {
    const { address, port } = balancer;
    const clients = await Clients.start(lab.client, { address, port, rate: RATE, streams: 0 });
    loaded.push([balancer, running.use(clients)]);
  }
  const names = hosts.map(({ name }) => name);
  await Promise.all(loaded.map(([, clients]) => clients.areWell(names, QUIET_MS)));
  const faultAt = monotonicMs();
  for (const server of servers) {
    await server.setMode('deaf');
    await lasting(CLOSED_MS);
    await server.setMode('ok');
    await lasting(PAUSE_MS);
  }
  return await Promise.all(
    loaded.map(async ([balancer, clients]) => ({
      ...balancer,
      ...judge(await clients.account(), { faultAt, ends: [] }),
    })),
  );
}

function restartTable(results: readonly (Verdict & Balancer)[]): string {
  const rows = results.map(({ name, refused, attempts, reasons, waited, longestWaitMs }) => [
    name,
    `${refused} of ${attempts} ${reasons.join(', ')}`.trim(),
    `${waited}`,
    duration(longestWaitMs),
  ]);
  return table([['who', 'failed', `waited over ${WAIT_MS} ms`, 'longest wait'], ...rows]);
}

type Load = (from: Host, address: string) => Promise<number>;

const LOADS: Readonly<Record<string, Load>> = {
  'requests on open connections': async (from, address) =>
    (await requests(from, address, 1, { anew: false })).perSecond,
  'new connections': async (from, address) =>
    (await requests(from, address, 1, { anew: true })).perSecond,
  'one stream': (from, address) => bulk(from, address, 1, 1),
};

async function lastRelease(): Promise<Contender> {
  const release = defined(releases.at(-1), 'a release');
  const program = await buildRelease(release);
  return {
    name: release.version,
    start(scene) {
      scene.balancer.program = program;
      return holdfast('nftables').start(scene);
    },
  };
}

/** For each load, the ratios of this build to each peer in the same round. */
async function throughputTable(): Promise<string> {
  const peers = [await lastRelease(), haproxy];
  const contenders = [holdfast('nftables'), ...peers];
  const scenes = await createScenes(contenders);
  await using lab = defined(scenes[0], 'a scene').lab;
  const addresses: string[] = [];
  for (const [at, contender] of contenders.entries()) {
    addresses.push((await contender.start(defined(scenes[at], 'a scene'))).address);
  }
  const rows = [['load', ...peers.map(({ name }) => `ratio to ${name}`)]];
  for (const [name, load] of Object.entries(LOADS)) {
    const turns = addresses.map((address) => ({ address, values: [] as number[] }));
    for (let round = 0; round < ROUNDS; round++) {
      // No contender always follows the same one.
      for (const { address, values } of round % 2 === 0 ? turns : turns.toReversed()) {
        values.push(await load(lab.client, address));
      }
    }
    const [ours = [], ...theirs] = turns.map(({ values }) => values);
    rows.push([name, ...theirs.map((values) => withRange(sharesOf(ours, values)))]);
  }
  return table(rows);
}

function withRange(ratios: readonly number[]): string {
  const [low, median, high] = [0, 0.5, 1].map((q) => quantile(ratios, q).toFixed(2));
  return `${median} (${low} to ${high})`;
}

const restarts = await measureRestarts();
console.log(`Three API servers restart in turn, under ${RATE} new connections a second\n`);
console.log(restartTable(restarts));
console.log(`\nThroughput of nftables in ${ROUNDS} rounds: median (minimum to maximum)\n`);
console.log(await throughputTable());
const hasFailed = restarts.some(({ name, refused }) => name !== 'HAProxy' && refused > 0);
process.exitCode = hasFailed ? 1 : 0;
