/**
 * How many requests to an application fail when a worker goes down, on new connections and on open
 * ones. Every failure counts. bench/README.md has the method and the variables.
 */
import { loadavg } from 'node:os';
import { ApplicationCluster } from '../../test/kubernetes/application/cluster.ts';
import type { Evidence } from '../../test/kubernetes/application/evidence.ts';
import type { Call, GroupRecord } from '../../test/kubernetes/application/open-client-child.ts';
import { failedCalls, OpenClients } from '../../test/kubernetes/application/open-clients.ts';
import { Outage } from '../../test/kubernetes/application/outage.ts';
import { checkMetallb } from '../../test/kubernetes/metallb.ts';
import { lasting, monotonicMs } from '../../test/lab/harness/clock.ts';
import { duration, table } from '../../test/lab/harness/story.ts';
import { switchToMetallb } from './metallb.ts';

/** Kubernetes needs about this long to notice a dead node. */
const TRAFFIC_SECONDS = 45;
const RESET_MS = 20_000;
/** From `poweroff` until the link goes down. */
const SHUTDOWN_MS = 10_000;
const AFTER_RECOVERY_MS = 3_000;
const SLOW_MS = 3_500;
const LATEST_FAILURE_MS = 5_000;
const TIMEOUT_MS = 10_000;
/** Open connections are watched for longer, because they may end only when Kubernetes notices. */
const OPEN_EXTRA_MS = 30_000;
const OPEN_WITH_MARKS_MS = 10_000;
const OPEN_AFTER_WITHDRAWAL_MS = 5_000;

const chartValues = {
  off: 'services.avoidDeadNodes=false',
  on: 'services.avoidDeadNodes=true',
  marks: 'services.markDeadPods=true',
} as const;

type Mode = keyof typeof chartValues | 'MetalLB';

export interface ApplicationScenario {
  readonly name: string;
  /** The share of failed requests must stay below this. */
  readonly targetPercent: number;
  readonly inject: (outage: Outage) => Promise<void>;
}

export const applicationScenarios: readonly ApplicationScenario[] = [
  { name: 'Application: power loss', targetPercent: 1, inject: (outage) => outage.cutPower() },
  {
    name: 'Application: reset',
    targetPercent: 1,
    async inject(outage) {
      await Promise.all([outage.cutPower(), lasting(RESET_MS)]);
      await outage.recover();
      await lasting(AFTER_RECOVERY_MS);
    },
  },
  {
    name: 'Application: poweroff',
    targetPercent: 3,
    async inject(outage) {
      await Promise.all([outage.shutDown(), lasting(SHUTDOWN_MS)]);
      await outage.cutPower();
    },
  },
];

function positiveInteger(name: string, fallback: number): number {
  const value = Number(process.env[name] || fallback);
  if (!Number.isInteger(value) || value < 1) throw new Error(`${name} must be a positive integer`);
  return value;
}

/** MetalLB comes last, because it replaces Holdfast. */
function chosenModes(): readonly Mode[] {
  const modes = (process.env.MODES ?? 'off,on,marks').split(',').filter(Boolean);
  if (modes.some((it) => !Object.hasOwn(chartValues, it)))
    throw new Error('MODES takes a list of off, on and marks');
  if (process.env.METALLB) {
    checkMetallb(process.env.METALLB);
    modes.push('MetalLB');
  }
  if (modes.length === 0) throw new Error('an empty MODES needs METALLB');
  return modes as Mode[];
}

function newFigures({ faultAt, requests, lost }: Evidence, targetPercent: number | null): string[] {
  const sent = requests.filter(({ endedAt, error }) => error !== null || (endedAt ?? 0) >= faultAt);
  const slow = sent.filter((it) => it.error === null && (it.endedAt ?? 0) - it.startedAt > SLOW_MS);
  const percent = (100 * lost.length) / sent.length;
  const latestMs = Math.max(0, ...lost.map(({ startedAt }) => startedAt - faultAt));
  const isMet =
    targetPercent === null || (percent < targetPercent && latestMs <= LATEST_FAILURE_MS);
  if (!isMet) process.exitCode = 1;
  return [
    `${lost.length} of ${sent.length} (${percent.toFixed(1)}%)`,
    lost.length === 0 ? '' : duration(latestMs),
    `${slow.length}`,
    (loadavg()[0] ?? 0).toFixed(1),
    targetPercent === null ? '' : isMet ? 'met' : 'MISSED',
  ];
}

/** From the fault until no slice listed the victim's pods as ready; null if that never happened. */
function withdrawalMs({ endpoints }: Outage, { faultAt, changes }: Evidence): number | null {
  const found = changes.find(
    ({ subject, at, value }) =>
      subject === 'EndpointSlices' &&
      at > faultAt &&
      !value.startsWith('unreadable') &&
      !endpoints.some(({ address }) => value.includes(` ${address} ready`)),
  );
  return found === undefined ? null : found.at - faultAt;
}

function openTargetMs(mode: Mode, withdrawnMs: number | null): number | null {
  if (mode === 'marks') return OPEN_WITH_MARKS_MS;
  return mode === 'on' ? (withdrawnMs ?? 0) + OPEN_AFTER_WITHDRAWAL_MS : null;
}

function openFigures(
  group: GroupRecord,
  faultAt: number,
  endAt: number,
  targetMs: number | null,
): string[] {
  const ended = group.clients.flat().filter(({ endedAt }) => (endedAt ?? 0) >= faultAt);
  const failed = failedCalls(group);
  const isRecentSuccess = ({ endedAt, error }: Call): boolean =>
    error === null && (endedAt ?? 0) > endAt - TIMEOUT_MS;
  const hung = group.clients.filter((calls) => !calls.some(isRecentSuccess)).length;
  const lastMs = Math.max(0, ...failed.map(({ endedAt }) => (endedAt ?? 0) - faultAt));
  const cells = [
    group.name,
    `${failed.length} of ${ended.length}`,
    failed.length === 0 ? '' : duration(lastMs),
    `${hung} of ${group.clients.length}`,
  ];
  if (targetMs === null) return [...cells, ''];
  const isMet = hung === 0 && lastMs <= targetMs;
  if (isMet) return [...cells, 'met'];
  // Their own TCP keepalive decides when these notice.
  if (group.bypassesSurvivors && hung === 0) return [...cells, 'missed: TCP keepalive'];
  process.exitCode = 1;
  return [...cells, 'MISSED'];
}

interface Result {
  readonly newRow: string[];
  readonly openRows: readonly string[][];
}

async function measureRun(
  application: ApplicationCluster,
  { name, targetPercent, inject }: ApplicationScenario,
  mode: Mode,
  run: number,
  trafficMs: number,
): Promise<Result> {
  const head = [name, mode, `${run}`];
  const label = head.join(' ').toLowerCase().replaceAll(/\W+/g, '-');
  await using outage = await Outage.prepare(application, 'n4', label);
  await using clients = await OpenClients.start(application, TIMEOUT_MS);
  await Promise.all([inject(outage), lasting(trafficMs)]);
  await outage.stopRequests();
  await lasting(OPEN_EXTRA_MS);
  const groups = await clients.records();
  const endAt = monotonicMs();
  const evidence = await outage.finish();
  const withdrawnMs = withdrawalMs(outage, evidence);
  const targetMs = openTargetMs(mode, withdrawnMs);
  const withdrawn = withdrawnMs === null ? 'never' : duration(withdrawnMs);
  const newRow = [...head, ...newFigures(evidence, targetMs === null ? null : targetPercent)];
  const openRows = groups.map((it) => [
    ...head,
    withdrawn,
    ...openFigures(it, evidence.faultAt, endAt, targetMs),
  ]);
  await outage.recover();
  return { newRow, openRows };
}

function tables(results: readonly Result[]): string {
  const newHeader = [
    'New connections',
    'mode',
    'run',
    'failed',
    'latest start',
    'over 3.5 s',
    'load',
    'target',
  ];
  const openHeader = [
    'Open connections',
    'mode',
    'run',
    'withdrawn',
    'client',
    'failed',
    'last failure',
    'still hung',
    'target',
  ];
  return [
    table([newHeader, ...results.map((it) => it.newRow)]),
    table([openHeader, ...results.flatMap((it) => it.openRows)]),
  ].join('\n\n');
}

/** Starts a cluster of its own, and returns the tables of results. */
export async function measureApplication(chosen: readonly ApplicationScenario[]): Promise<string> {
  const runs = positiveInteger('RUNS', 3);
  const modes = chosenModes();
  const trafficMs = 1_000 * positiveInteger('TRAFFIC_SECONDS', TRAFFIC_SECONDS);
  const results: Result[] = [];
  await using application = await ApplicationCluster.start();
  for (const mode of modes) {
    if (mode === 'MetalLB') await switchToMetallb(application, process.env.METALLB ?? '');
    else await application.set(chartValues[mode]);
    for (let run = 1; run <= runs; run++) {
      for (const scenario of chosen) {
        const result = await measureRun(application, scenario, mode, run, trafficMs);
        console.error(tables([result]));
        results.push(result);
      }
    }
  }
  return tables(results);
}
