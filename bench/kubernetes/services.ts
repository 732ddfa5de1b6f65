/**
 * What an outside client of LoadBalancer Services sees during faults. All four nodes are members
 * and run a pod. The Service `cluster` has only the pod on n2, which stays up; `local` has all pods
 * and the Local policy.
 */
import { loadavg } from 'node:os';
import type { KubernetesCluster } from '../../test/kubernetes/cluster.ts';
import { type ExposedPods, localPolicy } from '../../test/kubernetes/exposed-pods.ts';
import type { ServiceOperator } from '../../test/kubernetes/service-operator.ts';
import { harm, ServiceTraffic, type TrafficReport } from '../../test/kubernetes/service-traffic.ts';
import { lasting, monotonicMs } from '../../test/lab/harness/clock.ts';
import { duration, table } from '../../test/lab/harness/story.ts';

type Service = 'cluster' | 'local';

interface Setup {
  readonly cluster: KubernetesCluster;
  readonly operator: ServiceOperator;
  readonly vips: Readonly<Record<Service, string>>;
}

interface Result extends TrafficReport {
  /** New connections that succeeded only after a retransmitted SYN. */
  readonly delayed: number;
  /** The failures that had the source port of an earlier failure. */
  readonly repeated: number;
  /** From the fault to the start of the last new connection that failed or was delayed. */
  readonly disturbedMs: number;
  /** Periods without a successful new connection that exceed {@link GAP_MS}. */
  readonly gaps: number;
}

interface Row {
  readonly label: string;
  readonly service: Service;
  readonly isMet: (result: Result) => boolean;
}

interface Scenario {
  readonly name: string;
  readonly rows: readonly Row[];
  prepare(setup: Setup): Promise<unknown>;
  /** The traffic is measured until this resolves. */
  run(setup: Setup): Promise<void>;
}

const CONNECT_TIMEOUT_MS = 3_000;
const RETRANSMIT_MS = 1_000;
const GAP_MS = 500;

const unharmed = ({ failed, lost }: Result): boolean => failed.length + lost.length === 0;

export const serviceScenarios: readonly Scenario[] = [
  {
    name: 'Services: restart of all agents',
    rows: [
      { label: 'Cluster policy', service: 'cluster', isMet: unharmed },
      { label: 'Local policy', service: 'local', isMet: unharmed },
    ],
    prepare: async () => undefined,
    async run({ cluster, operator }) {
      await operator.restartAgents(cluster.nodes);
      await lasting(5_000);
    },
  },
  {
    name: 'Services: reboot of the holder',
    rows: [
      { label: '', service: 'cluster', isMet: (it) => it.gaps <= 1 && it.longestGapMs <= 1_500 },
    ],
    prepare: ({ operator, vips }) => operator.move(vips.cluster, ['n4']),
    async run({ cluster: { worker }, operator }) {
      await worker.powerOff();
      await lasting(5_000);
      await worker.powerOn({ kubelet: false });
      await lasting(20_000);
      await worker.startKubelet();
      await operator.untilComplete();
      await lasting(12_000);
    },
  },
  // Last, because it leaves two nodes off.
  {
    name: 'Services: quorum loss',
    rows: [
      { label: 'live holder', service: 'local', isMet: (it) => unharmed(it) && it.gaps === 0 },
      { label: 'dead holder', service: 'cluster', isMet: (it) => it.longestGapMs <= 3_000 },
    ],
    async prepare({ cluster, operator, vips }) {
      // Draining would move both VIPs, so the endpoints place this one.
      await cluster.kubectl('label', 'pod', 'web-n1', 'web-n3', 'app-');
      await operator.move(vips.cluster, ['n1', 'n3']);
      await operator.holderOf(vips.local, (name) => ['n2', 'n4'].includes(name));
    },
    async run({ cluster }) {
      await Promise.all(['n1', 'n3'].map((name) => cluster.node(name).powerOff()));
      await lasting(20_000);
    },
  },
];

function summarize(report: TrafficReport, faultAt: number): Result {
  const slow = report.attempts.filter(
    ({ outcome, startedAt, endedAt }) => outcome !== 'ok' || endedAt - startedAt >= RETRANSMIT_MS,
  );
  const repeated = report.failed.filter(({ localPort, startedAt }) =>
    report.failed.some((it) => it.localPort === localPort && it.endedAt < startedAt),
  );
  const successes = report.attempts.filter(({ outcome }) => outcome === 'ok');
  const ends = [faultAt, ...successes.map(({ endedAt }) => endedAt)].sort((a, b) => a - b);
  return {
    ...report,
    delayed: slow.length - report.failed.length,
    repeated: repeated.length,
    disturbedMs: Math.max(0, ...slow.map(({ startedAt }) => startedAt - faultAt)),
    gaps: ends.filter((at, i) => at - (ends[i - 1] ?? at) > GAP_MS).length,
  };
}

async function measure(setup: Setup, scenario: Scenario): Promise<readonly (readonly string[])[]> {
  const { cluster, operator, vips } = setup;
  await cluster.waitUntilReady('pods', '--all');
  await operator.untilComplete();
  await scenario.prepare(setup);
  await operator.untilComplete();
  const addresses = scenario.rows.map(({ service }) => vips[service]);
  const options = { everyMs: 20, connectTimeoutMs: CONNECT_TIMEOUT_MS, silenceTimeoutMs: 10_000 };
  await using traffic = await ServiceTraffic.start(cluster.lab, addresses, options);

  const faultAt = monotonicMs();
  await scenario.run(setup);
  await traffic.settled();
  const rows = scenario.rows.map(async ({ label, service, isMet }) => {
    const result = summarize(await traffic.report(vips[service], faultAt), faultAt);
    const name = [scenario.name, label].filter(Boolean).join(', ');
    console.error(name, harm(result));
    if (!isMet(result)) process.exitCode = 1;
    return [
      name,
      `${result.failed.length} of ${result.attempts.length}`,
      `${result.repeated}`,
      `${result.delayed}`,
      duration(result.disturbedMs),
      `${result.gaps}`,
      duration(result.longestGapMs),
      `${result.lost.length} of ${result.established.length}`,
      (loadavg()[0] ?? 0).toFixed(1),
      isMet(result) ? 'met' : 'MISSED',
    ];
  });
  return await Promise.all(rows);
}

/** Returns the table of results. */
export async function measureServices(
  cluster: KubernetesCluster,
  { pods, operator }: { readonly pods: ExposedPods; readonly operator: ServiceOperator },
  chosen: readonly Scenario[],
): Promise<string> {
  await pods.observer.stop();
  await operator.joinSpeaker();
  const vips = {
    cluster: await pods.expose('cluster', 'pod=web-n2'),
    local: await pods.expose('local', 'app=web', localPolicy),
  };
  const columns = ['new: failed', 'reused port', 'delayed', 'until', 'gaps', 'longest'];
  const rows: (readonly string[])[] = [['', ...columns, 'established: lost', 'load', 'target']];
  for (const scenario of chosen)
    rows.push(...(await measure({ cluster, operator, vips }, scenario)));
  return table(rows);
}
