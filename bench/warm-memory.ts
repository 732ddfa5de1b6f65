/**
 * The memory that the kernel cannot reclaim from three voters while their Services keep changing.
 * The chart's memory request must cover it.
 *
 *     MINUTES=40   how long one of 100 Services is replaced every 2 s
 */
import { ApiServer } from '../test/lab/harness/api-server.ts';
import { lasting, monotonicMs } from '../test/lab/harness/clock.ts';
import { Cluster } from '../test/lab/harness/cluster.ts';
import { KubeApi } from '../test/lab/harness/kube-api.ts';
import { createLab } from '../test/lab/harness/lab.ts';
import { unreclaimableOf } from './idle/usage.ts';

const SERVICES = 100;
const CHANGE_EVERY_MS = 2_000;
const REPORT_MINUTES = 5;
const minutes = Number(process.env.MINUTES ?? 40);
if (minutes <= 0 || minutes % REPORT_MINUTES !== 0) {
  throw new Error(`MINUTES must be a positive multiple of ${REPORT_MINUTES}`);
}

await using lab = await createLab();
const [api] = await Promise.all([KubeApi.start(lab.client), ApiServer.startAll(lab.hosts)]);
const cluster = await Cluster.form(lab, {});
const first = lab.host('n1');
await first.must(['pool', 'add', 'bench', '10.78.0.0/24', '--interface', 'eth0']);
await first.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig, '--no-discovery']);

async function report(minute: number): Promise<void> {
  const leader = (await cluster.settled()).self.name;
  for (const { name, agent } of lab.hosts) {
    const { anonymousMb, bpfMb } = unreclaimableOf(agent);
    const role = name === leader ? 'leader' : 'follower';
    const use = `${anonymousMb.toFixed(0)} MB anonymous, ${bpfMb.toFixed(0)} MB eBPF`;
    console.log(`${minute} min, ${name}, ${role}: ${use}`);
  }
}

let created = 0;
while (created < SERVICES) await api.createService(`web-${created++}`);
const startedAt = monotonicMs();
for (let minute = 0; minute <= minutes; minute += REPORT_MINUTES) {
  while (monotonicMs() < startedAt + minute * 60_000) {
    await api.call('DELETE', `/api/v1/namespaces/default/services/web-${created - SERVICES}`);
    await api.createService(`web-${created++}`);
    await lasting(CHANGE_EVERY_MS);
  }
  await report(minute);
}
