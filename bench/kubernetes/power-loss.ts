/**
 * How many new connections fail or are slow when a node loses power, with and without the avoidance
 * of dead nodes. The Service has a pod on each of the three control-plane nodes.
 */
import { loadavg } from 'node:os';
import type { KubernetesCluster } from '../../test/kubernetes/cluster.ts';
import type { ExposedPods } from '../../test/kubernetes/exposed-pods.ts';
import { cutPower } from '../../test/kubernetes/power-loss.ts';
import {
  PowerLossCluster,
  type VictimKind,
  victimKinds,
} from '../../test/kubernetes/power-loss-cluster.ts';
import type { ServiceOperator } from '../../test/kubernetes/service-operator.ts';
import { lasting } from '../../test/lab/harness/clock.ts';
import { type Attempt, failuresIn } from '../../test/lab/harness/patient-client.ts';
import { duration, table } from '../../test/lab/harness/story.ts';

/** Kubernetes needs about this long to remove the endpoints by itself. */
const TRAFFIC_MS = 60_000;
const TIMEOUT_MS = 10_000;
const SLOW_MS = 3_500;
const RETRANSMIT_MS = 900;

export interface PowerLossScenario {
  readonly name: string;
  readonly kind: VictimKind;
  readonly avoids: boolean;
}

export const powerLossScenarios: readonly PowerLossScenario[] = [
  ...Object.entries(victimKinds).map(([kind, name]) => {
    return { name: `Power loss: ${name}`, kind: kind as VictimKind, avoids: true };
  }),
  { name: `Power loss: ${victimKinds.leader}, turned off`, kind: 'leader', avoids: false },
];

function row(
  name: string,
  attempts: readonly Attempt[],
  faultAt: number,
  target: 'vip' | 'cluster' | null,
) {
  const failed = failuresIn(attempts, faultAt).length;
  const times = attempts.flatMap(({ startedAt, endedAt, error }) =>
    error === null ? (endedAt ?? 0) - startedAt : [],
  );
  const slow = times.filter((ms) => ms > SLOW_MS).length;
  const isMet =
    target === 'vip'
      ? failed === 0 && slow <= attempts.length / 100
      : failed < attempts.length / 100;
  if (target !== null && !isMet) process.exitCode = 1;
  return [
    name,
    `${failed} of ${attempts.length}`,
    `${attempts.length - times.length - failed}`,
    `${times.filter((ms) => ms > RETRANSMIT_MS).length}`,
    `${slow}`,
    duration(Math.max(0, ...times)),
    (loadavg()[0] ?? 0).toFixed(1),
    target === null ? '' : isMet ? 'met' : 'MISSED',
  ];
}

/** Returns the table of results. Needs the pool, and a pod `web-NODE` on each node. */
export async function measurePowerLoss(
  cluster: KubernetesCluster,
  { pods, operator }: { readonly pods: ExposedPods; readonly operator: ServiceOperator },
  chosen: readonly PowerLossScenario[],
): Promise<string> {
  const scene = await PowerLossCluster.expose(cluster, pods);
  const columns = ['failed', 'accepted, then lost', 'retransmitted', 'over 3.5 s', 'slowest'];
  const rows = [['', ...columns, 'load', 'target']];
  for (const { name, kind, avoids } of chosen) {
    if (!avoids) await operator.connect('--no-avoid-dead-nodes');
    const plan = await scene.prepare(kind);
    const during = (): Promise<void> => lasting(TRAFFIC_MS);
    const { lan, pod, faultAt } = await cutPower({ ...plan, timeoutMs: TIMEOUT_MS, during });
    const by = (protocol: string): Attempt[] => pod.filter((it) => it.target.protocol === protocol);
    const own = [
      row(`${name}: VIP`, lan, faultAt, avoids ? 'vip' : null),
      row('  cluster IP, TCP', by('tcp'), faultAt, avoids ? 'cluster' : null),
      row('  cluster IP, DNS', by('udp'), faultAt, avoids ? 'cluster' : null),
    ];
    console.error(table(own));
    rows.push(...own);
    await scene.restore(plan.victim);
    if (!avoids) await operator.connect('--avoid-dead-nodes');
  }
  await scene.deleteServices();
  return table(rows);
}
