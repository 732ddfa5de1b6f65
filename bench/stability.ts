/**
 * Counts unnecessary elections and failovers of Service VIPs under stress: all cores busy, packet
 * loss, and a follower that restarts repeatedly.
 *
 *     node bench/stability.ts               a quarter of a minute each, to see that it runs
 *     MINUTES=15 ONLY=busy node …           the full run, one kind of stress at a time
 */
import { spawn } from 'node:child_process';
import { availableParallelism } from 'node:os';
import { ApiServer } from '../test/lab/harness/api-server.ts';
import { lasting, monotonicMs, until } from '../test/lab/harness/clock.ts';
import type { Cluster } from '../test/lab/harness/cluster.ts';
import { createLab, type Lab } from '../test/lab/harness/lab.ts';
import { Observer } from '../test/lab/harness/observer.ts';
import { formSeeded } from '../test/lab/harness/seeded-services.ts';
import { seededPool, untilAnswered } from '../test/lab/harness/service-cluster.ts';
import { table } from '../test/lab/harness/story.ts';
import { retime } from './failover/contender.ts';

const minutes = Number(process.env.MINUTES ?? 0.25);
const only = process.env.ONLY ?? '';
const HOGS_PER_CORE = 2;
const RESTARTS = 20;
const serviceVips = ['10.77.0.200', '10.77.0.201', '10.77.0.202'];

interface Scene {
  readonly lab: Lab;
  readonly cluster: Cluster;
}

interface Hardship {
  readonly name: string;
  /** The tolerated number of elections. */
  readonly allowed: number;
  readonly endure: (scene: Scene) => Promise<void>;
}

const hardships: readonly Hardship[] = [
  { name: 'busy cores', allowed: 0, endure: busyCores },
  { name: '1 % of frames lost', allowed: 0, endure: ({ lab }) => loss(lab, 1) },
  { name: '5 % of frames lost', allowed: 1, endure: ({ lab }) => loss(lab, 5) },
  { name: `follower restarted ${RESTARTS} times`, allowed: 0, endure: restartFollower },
];

function theTime(): Promise<void> {
  return lasting(minutes * 60_000);
}

async function busyCores(): Promise<void> {
  const hogs = Array.from({ length: HOGS_PER_CORE * availableParallelism() }, () =>
    spawn(process.execPath, ['-e', 'for (;;);'], { stdio: 'ignore' }),
  );
  try {
    await theTime();
  } finally {
    for (const hog of hogs) hog.kill('SIGKILL');
  }
}

async function loss(lab: Lab, percent: number): Promise<void> {
  await lab.switch.loss(percent);
  await theTime();
  await lab.switch.heal();
}

async function restartFollower({ lab, cluster }: Scene): Promise<void> {
  const leader = await cluster.leader();
  const follower = lab.hosts.find((host) => host !== leader);
  for (let i = 0; i < RESTARTS; i++) {
    await follower?.stopAgent();
    await follower?.startAgent();
  }
}

interface Account {
  readonly elections: number;
  /** The VIP left its holder, if only for a moment. */
  readonly holders: number;
  /** The same for Service VIPs. A follower that stops gives up its own, as it should. */
  readonly serviceHolders: number;
  readonly timing: string;
  readonly seconds: number;
}

async function undergo({ endure }: Hardship): Promise<Account> {
  await using lab = await createLab();
  await ApiServer.startAll(lab.hosts);
  const observer = await Observer.start(lab, [lab.vip, ...serviceVips]);
  const pool = seededPool('main', serviceVips, 'release');
  const cluster = await formSeeded(lab, { ...pool, timing: 'auto', balances: true });
  await until(
    async () => {
      await lab.host('n1').cli(['service', 'rebalance']);
      return new Set((await untilAnswered(lab, serviceVips, /^n\d$/)).values()).size === 3;
    },
    { everyMs: 200, what: 'a Service VIP on each host' },
  );
  // Stress begins at the fastest timing, where grants are shortest.
  await retime(cluster, 'auto');
  const before = await cluster.settled();
  const seen = observer.changes.length;
  const began = monotonicMs();
  await endure({ lab, cluster });
  const seconds = (monotonicMs() - began) / 1_000;
  const after = await cluster.settled();
  const changes = observer.changes.slice(seen);
  return {
    elections: (after.cluster.term ?? 0) - (before.cluster.term ?? 0),
    holders: changes.filter(({ vip }) => vip === lab.vip).length,
    serviceHolders: changes.filter(({ vip }) => vip !== lab.vip).length,
    timing: `${after.cluster.timing?.profile}: ${after.cluster.timing?.reason}`,
    seconds,
  };
}

const rows: string[][] = [];
let broken = false;
for (const hardship of hardships.filter(({ name }) => name.startsWith(only))) {
  const { elections, holders, serviceHolders, timing, seconds } = await undergo(hardship);
  broken ||= elections > hardship.allowed;
  rows.push([
    hardship.name,
    `${seconds.toFixed(0)} s`,
    `${elections}`,
    `${hardship.allowed}`,
    `${holders}`,
    `${serviceHolders}`,
    timing,
  ]);
  console.error(rows.at(-1)?.join(' | '));
}
const head = [
  'hardship',
  'for',
  'elections',
  'allowed',
  'changes of holder seen',
  'the same for Service VIPs',
  'timing at last',
];
console.log(table([head, ...rows]));
if (broken) process.exitCode = 1;
