/** A worker loses power, while clients on the LAN, in a pod and on a node use its pod. */
import assert from 'node:assert/strict';
import { defined } from '../../src/base/assert.ts';
import { harm, type TrafficReport } from '../kubernetes/service-traffic.ts';
import type { TrafficConfig } from '../kubernetes/service-traffic-child.ts';
import { monotonicMs } from '../lab/harness/clock.ts';
import type { Lab } from '../lab/harness/lab.ts';
import type { Pod } from '../lab/harness/pods.ts';
import { must } from '../lab/harness/shell.ts';
import { type Scene, serviceNames, workers } from './scene.ts';

/** Every third connection reaches the dead pod, so this many do not succeed in a row by chance. */
const STREAK = 40;

export interface PowerLoss {
  readonly cutAt: number;
  /**
   * By client and address, such as `LAN to 10.77.0.200`. The LAN's client uses the VIPs. A pod and
   * a node use the cluster IPs of the Service `cluster`.
   */
  readonly reports: ReadonlyMap<string, TrafficReport>;
  /** Whether new connections succeeded again while Kubernetes still took the Node for ready. */
  readonly wasBeforeKubernetes: boolean;
}

/**
 * The switch floods the frames for a dead node's MAC address. A real NIC discards another host's
 * frames. A veth does not, and Cilium would answer them on every node.
 */
function stopFlooding({ hosts, switchNamespace }: Lab): Promise<string> {
  const lines = hosts.map(({ name }) => `link set ${name} type bridge_slave flood off\n`);
  return must(['ip', '-n', switchNamespace, '-batch', '-'], { input: lines.join('') });
}

export async function cutPower(
  scene: Scene,
  victim: string,
  vips: readonly string[],
  options: Partial<TrafficConfig> = {},
): Promise<PowerLoss> {
  const { cluster } = scene;
  const witness = cluster.node(victim === workers[0] ? workers[1] : workers[0]);
  const pod = await scene.podOn(witness.name);
  const read = 'get service cluster -o jsonpath={.spec.clusterIPs[*]}';
  const clusterIps = (await cluster.kubectl(read)).split(' ');
  const config = { connectTimeoutMs: 2_000, silenceTimeoutMs: 20_000, keptAtOnce: 18, ...options };
  await using stack = new AsyncDisposableStack();
  const start = async (name: string, addresses: readonly string[], from: Pod) => ({
    name,
    addresses,
    traffic: stack.use(await scene.traffic(addresses, config, from)),
  });
  const clients = await Promise.all([
    start('LAN', vips, cluster.lab.client),
    start('pod', clusterIps, pod),
    start('node', clusterIps, { ...pod, namespace: witness.host.namespace }),
  ]);
  await stopFlooding(cluster.lab);
  const cutAt = monotonicMs();
  await cluster.node(victim).powerOff();
  await Promise.all(clients.map(({ traffic }) => traffic.served(STREAK)));
  const ready = 'jsonpath={.status.conditions[?(@.type=="Ready")].status}';
  const wasBeforeKubernetes = (await cluster.kubectl(`get node ${victim} -o ${ready}`)) === 'True';
  await Promise.all(clients.map(({ traffic }) => traffic.settled()));
  const reports = new Map<string, TrafficReport>();
  for (const { name, addresses, traffic } of clients) {
    for (const address of addresses)
      reports.set(`${name} to ${address}`, await traffic.report(address, cutAt));
  }
  return { cutAt, reports, wasBeforeKubernetes };
}

/** How long after the cut the last new connection began that failed. */
export function lastFailureMs({ failed }: TrafficReport, cutAt: number): number {
  return Math.max(cutAt, ...failed.map(({ startedAt }) => startedAt)) - cutAt;
}

export function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`;
}

export async function loseWorker(scene: Scene): Promise<string> {
  const victim = await scene.holderOf(defined((await scene.vipsOf('local'))[0], 'a VIP'));
  const vips = await scene.vipsOf(...serviceNames);
  const { cutAt, reports, wasBeforeKubernetes } = await cutPower(scene, victim, vips);
  const lines = [...reports].map(([address, report]) => {
    const lastLossMs = Math.max(cutAt, ...report.lost.map(({ lostAt = 0 }) => lostAt)) - cutAt;
    const failedFor = seconds(lastFailureMs(report, cutAt));
    const times = `new ones failed for ${failedFor}, open ones ended within ${seconds(lastLossMs)}`;
    return `${address}: ${times}; ${JSON.stringify(harm(report))}`;
  });
  const figures = [`${victim} lost power`, ...lines].join('\n');
  assert.ok(wasBeforeKubernetes, figures);
  // Only these pass netfilter. docs/guides/cilium.md says that the others hang.
  const fromNode = [...reports].flatMap(([name, { lost }]) =>
    name.startsWith('node') ? lost : [],
  );
  assert.deepEqual(new Set(fromNode.map(({ lost }) => lost)), new Set(['ECONNRESET']), figures);
  return figures;
}
