/**
 * The memory of three voters over time. It reports two things: what the kernel cannot reclaim,
 * which the chart's memory request must cover, and what each process holds after a full garbage
 * collection, which shows a leak.
 *
 *     MINUTES=40     how long it runs
 *     SERVICES=100   one of them is replaced at a time; with 0, the cluster is idle
 *     PAUSE_MS=2000  between two replacements; a short pause shows days of changes in an hour
 *     RETAINED=1     also the second kind of figure; its collections lower the first
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { ApiServer } from '../test/lab/harness/api-server.ts';
import { lasting, monotonicMs } from '../test/lab/harness/clock.ts';
import { Cluster } from '../test/lab/harness/cluster.ts';
import type { Host } from '../test/lab/harness/host.ts';
import { KubeApi } from '../test/lab/harness/kube-api.ts';
import { createLab } from '../test/lab/harness/lab.ts';
import { family } from './balancing/contenders.ts';
import { unreclaimableOf } from './idle/usage.ts';
import type { Retained } from './warm-memory-probe.ts';

const REPORT_MINUTES = 5;
const services = Number(process.env.SERVICES ?? 100);
const pauseMs = Number(process.env.PAUSE_MS ?? 2_000);
const minutes = Number(process.env.MINUTES ?? 40);
if (minutes <= 0 || minutes % REPORT_MINUTES !== 0) {
  throw new Error(`MINUTES must be a positive multiple of ${REPORT_MINUTES}`);
}

await using lab = await createLab();
if (process.env.RETAINED !== undefined) {
  const preload = new URL('warm-memory-probe.ts', import.meta.url);
  const probe = `HOLDFAST_NODE_OPTIONS=--import=${preload}`;
  for (const host of lab.hosts)
    host.agentWrapper = ['env', `HOLDFAST_RETAINED=${host.directory}`, probe];
}
await ApiServer.startAll(lab.hosts);
const cluster = await Cluster.form(lab, {});

/** Returns a function that replaces the oldest Service. */
async function createServices(): Promise<() => Promise<void>> {
  const api = await KubeApi.start(lab.client);
  const first = lab.host('n1');
  await first.must(['pool', 'add', 'bench', '10.78.0.0/24', '--interface', 'eth0']);
  await first.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig, '--no-discovery']);
  let created = 0;
  while (created < services) await api.createService(`web-${created++}`);
  return async () => {
    await api.call('DELETE', `/api/v1/namespaces/default/services/web-${created - services}`);
    await api.createService(`web-${created++}`);
  };
}

function retainedOn(host: Host): readonly string[] {
  const kb = (bytes: number): string => `${Math.round(bytes / 1_024)} KB`;
  return family(host.agent)
    .map((pid) => join(host.directory, `${pid}.json`))
    .filter((file) => existsSync(file))
    .map((file) => {
      const held: Retained = JSON.parse(readFileSync(file, 'utf8'));
      const heap = `heap ${kb(held.heap)}, of which code ${kb(held.code)}`;
      const malloc = `malloc ${kb(held.malloc)}, lowest ${kb(held.lowestMalloc)}`;
      return `  ${held.program}: ${heap}; external ${kb(held.external)}; ${malloc}`;
    });
}

async function report(minute: number): Promise<void> {
  const leader = (await cluster.settled()).self.name;
  for (const host of lab.hosts) {
    const { anonymousMb, bpfMb } = unreclaimableOf(host.agent);
    const role = host.name === leader ? 'leader' : 'follower';
    const use = `${anonymousMb.toFixed(0)} MB anonymous, ${bpfMb.toFixed(0)} MB eBPF`;
    console.log([`${minute} min, ${host.name}, ${role}: ${use}`, ...retainedOn(host)].join('\n'));
  }
}

const replaceService = services > 0 ? await createServices() : null;
const startedAt = monotonicMs();
let replacements = 0;
for (let minute = 0; minute <= minutes; minute += REPORT_MINUTES) {
  while (monotonicMs() < startedAt + minute * 60_000) {
    await replaceService?.();
    replacements += 1;
    await lasting(pauseMs);
  }
  if (replaceService !== null) console.log(`${minute} min: ${replacements} Services replaced`);
  await report(minute);
}
