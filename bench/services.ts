/**
 * `make bench-services`: Service VIPs on three members, with a real API server. The exit status
 * is 1 if a target is missed.
 *
 *     SERVICES=100,1000   the sizes, ascending; idle CPU is measured with one Service and the last
 *     RUNS=3              how often a leader and a follower die, at each size
 *     TIMING=lan          the timing profile; the targets assume `lan`
 *     RELEASED=1          measures the last release instead
 */
import { readFileSync } from 'node:fs';
import { defined } from '../src/base/assert.ts';
import type { TimingProfile } from '../src/cluster/spec/spec.ts';
import { ApiServer } from '../test/lab/harness/api-server.ts';
import { lasting, monotonicMs, until } from '../test/lab/harness/clock.ts';
import { Cluster } from '../test/lab/harness/cluster.ts';
import { quantile } from '../test/lab/harness/gaps.ts';
import type { Host } from '../test/lab/harness/host.ts';
import { KubeApi } from '../test/lab/harness/kube-api.ts';
import { createLab } from '../test/lab/harness/lab.ts';
import { buildRelease, latestRelease } from '../test/lab/harness/released-build.ts';
import { duration, table } from '../test/lab/harness/story.ts';
import { family } from './balancing/contenders.ts';
import { retime } from './failover/contender.ts';
import { cpuSecondsOf } from './idle/usage.ts';
import { ArpMonitor, type Records } from './services/arp-monitor.ts';

type Role = 'leader' | 'follower';

const roles: readonly Role[] = ['follower', 'leader'];
const TIMED_CREATIONS = 10;
/** Of the affected host's VIPs, and again of the others. */
const PROBED_VIPS = 32;
const SETTLE_MS = 25_000;
const IDLE_SECONDS = 15;
/** Longer than a grant, so that one that was not renewed shows. */
const AFTERMATH_MS = 1_500;

const addresses = Array.from({ length: 2_048 }, (_, at) => `10.78.${at >> 8}.${at & 255}`);
const runs = Number(process.env.RUNS ?? 3);
const sizes = (process.env.SERVICES ?? '100,1000').split(',').map(Number);
if (!sizes.every((size, at) => size >= (sizes[at - 1] ?? 1) + TIMED_CREATIONS && size <= 2_000)) {
  throw new Error(`SERVICES must ascend from 1 in steps of ${TIMED_CREATIONS} or more, up to 2000`);
}

await using lab = await createLab(
  process.env.RELEASED ? { program: await buildRelease(latestRelease) } : {},
);
const [api] = await Promise.all([KubeApi.start(lab.client), ApiServer.startAll(lab.hosts)]);
const cluster = await Cluster.form(lab, { timing: 'auto' });
await retime(cluster, (process.env.TIMING ?? 'lan') as TimingProfile);
const monitor = await ArpMonitor.start(lab, addresses);
await lab.host('n1').must(['pool', 'add', 'bench', '10.78.0.0/21', '--interface', 'eth0']);
await lab
  .host('n1')
  .must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig, '--no-discovery']);

/** Above this, grants last longer. */
const MAX_SERVICES_WITH_TARGETS = 512;
const rows = [['Services', 'measure', 'result', 'target', '']];
let services = 0;

function report(measure: string, result: string, target: string, isMet: boolean): void {
  const hasTarget = services <= MAX_SERVICES_WITH_TARGETS;
  if (hasTarget && !isMet) process.exitCode = 1;
  const verdict = hasTarget ? [target, isMet ? 'met' : 'MISSED'] : ['', ''];
  rows.push([`${services}`, measure, result, ...verdict]);
  console.error(`${Math.round(process.uptime())} s  ${services} Services, ${measure}: ${result}`);
}

function reportTimes(measure: string, timesMs: readonly number[], limitMs: number): void {
  const [median, max] = [quantile(timesMs, 0.5), quantile(timesMs, 1)];
  report(
    measure,
    `median ${duration(median)}, max ${duration(max)}`,
    duration(limitMs),
    max <= limitMs,
  );
}

async function hostIn(role: Role): Promise<Host> {
  const leader = (await cluster.settled()).self.name;
  return defined(
    lab.hosts.find(({ name }) => (name === leader) === (role === 'leader')),
    role,
  );
}

function evenSpread(): Promise<Records> {
  return monitor.until(`an even spread of ${services} VIPs`, (records) => {
    const counts = lab.hosts.map(({ name }) => records.filter((it) => it.holder === name).length);
    return records.length === services && Math.max(...counts) - Math.min(...counts) <= 1;
  });
}

/** A member that has returned gets VIPs back only on request. */
async function rebalance(host: Host): Promise<void> {
  const hasMoves = async (): Promise<boolean> =>
    (await host.cli(['service', 'rebalance', '--dry-run'])).stdout.includes('would move');
  await until(hasMoves, { everyMs: 500, what: `${host.name} to be a candidate again` });
  await host.must(['service', 'rebalance']);
  await evenSpread();
}

async function growTo(size: number): Promise<Records> {
  while (services < size) await api.createService(`web-${services++}`);
  return evenSpread();
}

async function measureCreation(size: number): Promise<void> {
  await growTo(size - TIMED_CREATIONS);
  const timesMs: number[] = [];
  while (services < size) {
    const startedAt = monotonicMs();
    const { vip, since } = defined((await growTo(services + 1)).at(-1), 'the new VIP');
    timesMs.push(since - startedAt);
    await monitor.probe([vip]);
    if ((await monitor.stopProbing()).length > 0) throw new Error(`${vip} does not answer ARP`);
  }
  // Includes one second of probing for another user of the address.
  reportTimes('creation to first ARP', timesMs, 1_500);
}

/** Percent of a core for the agent process, without the controller; the followers' mean. */
async function idleCpu(): Promise<Readonly<Record<Role, number>>> {
  await lasting(SETTLE_MS);
  const leader = await hostIn('leader');
  const before = lab.hosts.map(({ agent }) => cpuSecondsOf(agent.pid));
  await lasting(IDLE_SECONDS * 1_000);
  const usage = { leader: 0, follower: 0 };
  for (const [at, host] of lab.hosts.entries()) {
    const percent = (100 * (cpuSecondsOf(host.agent.pid) - (before[at] ?? 0))) / IDLE_SECONDS;
    if (host === leader) usage.leader = percent;
    else usage.follower += percent / (lab.hosts.length - 1);
  }
  return usage;
}

async function measureController(when: string): Promise<void> {
  const read = (pid: number, file: string): string => readFileSync(`/proc/${pid}/${file}`, 'utf8');
  const pids = family((await hostIn('leader')).agent);
  const pid = defined(
    pids.find((each) => read(each, 'cmdline').includes('controller.js')),
    'the controller',
  );
  const peakMb = Number(/^VmHWM:\s+(\d+)/m.exec(read(pid, 'status'))?.[1]) / 1_024;
  report(`controller's peak RSS ${when}`, `${peakMb.toFixed(0)} MB`, '150 MB', peakMb < 150);
}

/** Evenly spaced, so that every batch of a drain is covered. */
function sample(vips: readonly string[]): readonly string[] {
  return vips.filter((_, at) => at % Math.ceil(vips.length / PROBED_VIPS) === 0);
}

interface Evacuation {
  readonly startedAt: number;
  readonly moved: Records;
  /** The moved VIPs that were probed. */
  readonly probed: Records;
}

/** Runs `action`, waits until the host's VIPs have moved, and reports what the others suffered. */
async function evacuate(
  label: string,
  { name }: Host,
  action: () => Promise<unknown>,
): Promise<Evacuation> {
  const before = await evenSpread();
  const own = before.filter(({ holder }) => holder === name).map(({ vip }) => vip);
  const others = before.filter(({ holder }) => holder !== name).map(({ vip }) => vip);
  const probed = [...sample(own), ...sample(others)];
  await monitor.probe(probed);
  const startedAt = monotonicMs();
  await action();
  await monitor.until(`the VIPs to leave ${name}`, (all) => all.every((it) => it.holder !== name));
  await lasting(AFTERMATH_MS);
  const silent = await monitor.stopProbing();
  const after = await monitor.records();
  const { length } = after.filter(
    ({ vip, since }) => others.includes(vip) && (since > startedAt || silent.includes(vip)),
  );
  report(`${label}: other VIPs interrupted`, `${length}`, '0', length === 0);
  const moved = after.filter(({ vip }) => own.includes(vip));
  return { startedAt, moved, probed: moved.filter(({ vip }) => probed.includes(vip)) };
}

async function measureDrain(): Promise<void> {
  const host = await hostIn('follower');
  const { probed } = await evacuate('drain', host, () => host.must(['member', 'drain', host.name]));
  reportTimes(
    'drain: downtime per VIP',
    probed.map(({ gapMs }) => gapMs),
    100,
  );
  await host.must(['member', 'undrain', host.name]);
  await rebalance(host);
}

/** The time of each run is that of its slowest VIP. */
async function measureDeath(role: Role): Promise<void> {
  const timesMs: number[] = [];
  while (timesMs.length < runs) {
    const host = await hostIn(role);
    const { moved, startedAt } = await evacuate(`dead ${role}`, host, async () => {
      // As in a power cut, the peers must not see its connections close.
      host.pauseAgent();
      await lab.switch.unplug(host.name);
      await host.killAgent();
    });
    timesMs.push(Math.max(...moved.map(({ since }) => since - startedAt)));
    await lab.switch.heal();
    await host.startAgent();
    await rebalance(host);
  }
  reportTimes(`dead ${role}: failover`, timesMs, 800);
}

await growTo(1);
const baseline = await idleCpu();
for (const size of sizes) {
  await measureCreation(size);
  if (size === sizes.at(-1)) {
    const usage = await idleCpu();
    for (const role of roles) {
      const ratio = usage[role] / baseline[role];
      const range = `${baseline[role].toFixed(2)} % to ${usage[role].toFixed(2)} %`;
      const result = `${ratio.toFixed(2)}× (${range})`;
      report(`${role}'s idle CPU, relative to 1 Service`, result, '2×', ratio <= 2);
    }
  }
  await measureController('after creation');
  await measureDrain();
  for (const role of roles) await measureDeath(role);
  await measureController('on a new leader');
}
console.log(`\n${table(rows)}\n\nMethod: docs/reference/benchmarks.md`);
