/**
 * Implements `migrate run`, in three steps:
 *
 * 1. Holdfast takes over load balancing, while the old tool keeps the VIP.
 * 2. Holdfast claims the VIP. If the old tool has it on another host, Holdfast first wins the old
 *   tool's election, which makes that host release it.
 * 3. The old tool is stopped.
 *
 * After each step the VIP's ports must respond as they did before, or all steps are undone.
 */

import { type Millis, sleep } from '../../base/clock.ts';
import { describeError, errorCode, OperatingError } from '../../base/errors.ts';
import { nowhere } from '../../base/interface-selector.ts';
import { applyEditBy, prepareEdit } from '../../cli-common/spec-change.ts';
import { table } from '../../cli-common/table.ts';
import { hostOf } from '../../cluster/assign.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { createAddressTable } from '../../linux/netlink/address-table.ts';
import { vipAnswers } from '../../prepare/host.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { type BalancerProgram, type Plan, withMembers } from '../plan.ts';
import { type MigrationRecord, readMigration, removeMigration, writeMigration } from '../record.ts';
import { electionsOf } from '../vrrp-advertiser.ts';
import { type Contest, openContest } from './contest.ts';
import {
  hasTaken,
  leadHere,
  type MigrationDeps,
  readStatus,
  refusal,
  requireHealthyCluster,
  requireVoter,
  serve,
  waitForHolder,
  waitUntil,
} from './deps.ts';
import { inspectInterfaces, kubeVipFindings } from './interfaces.ts';
import { returnToKubernetes } from './kubernetes/conclude.ts';
import { KubernetesTakeover, type ServicesTaken, withOwnPeers } from './kubernetes/takeover.ts';
import type { FoundTools } from './old-tools.ts';
import { remarksText } from './plan-text.ts';
import { isClosed, type PortState, portTargets, recordPorts, verifyPorts } from './port-check.ts';
import { requireRedundancy } from './redundancy.ts';
import { requireAccepted } from './review.ts';
import { giveBack } from './rollback.ts';
import { joined, without } from './spec-edits.ts';

/**
 * How long to wait until each new frontend has a backend that passes its health check. Clients
 * already use the new frontends during this wait.
 */
const SERVED_WITHIN_MS: Millis = 20_000;
/**
 * How long to wait for the frontends' data paths to be installed. It is twice as long as the
 * network self-tests take for the largest spec.
 */
const INSTALLED_WITHIN_MS: Millis = 180_000;
/**
 * How long to wait for the old holder to release the VIP. keepalived does so as soon as it hears a
 * higher priority. kube-vip does so at its renew deadline, which is ten seconds by default.
 */
const RELEASED_WITHIN_MS: Millis = 30_000;
/** How long a kubelet takes to stop a pod. */
const POD_STOPS_WITHIN_MS: Millis = 15_000;
/**
 * How long the agent may take to begin sending VRRP advertisements once it holds the VIP. They keep
 * the keepaliveds of the other hosts from taking the VIP back. The agent checks only once a second
 * whether it has to send them.
 */
const AGENT_ADVERTISES_WITHIN_MS: Millis = 2_000;
const PROBES_AT_ONCE = 64;

export interface TakeOver {
  readonly tools: FoundTools;
  readonly plan: Plan;
  /** The command that stops the old tool on this host. */
  readonly stop: string;
  /**
   * The command that starts the old tool again. Without it, the stop cannot be undone
   * automatically.
   */
  readonly start?: string | undefined;
  /** The blocking findings that the user has accepted. */
  readonly accepted?: readonly string[];
  /**
   * The ports that do not fail the migration if their response changes or no backend is healthy.
   */
  readonly ignoredPorts?: readonly number[];
  /** The path of a kubeconfig, which must allow updating kube-vip's Lease. */
  readonly kubeconfig: string;
}

export interface Taken {
  readonly services?: ServicesTaken | undefined;
  readonly vips: readonly string[];
  /** Whether another host has already migrated these VIPs. */
  readonly already: boolean;
  /** The ports that respond as before. */
  readonly ports: readonly Pick<PortState, 'address' | 'port' | 'responses'>[];
}

/** What a failed run has to undo. */
interface Progress {
  readonly cluster: KubernetesTakeover | null;
  readonly record: MigrationRecord;
  readonly contest: Contest;
  readonly already: boolean;
  step: 'balancing' | 'electing' | 'stopping' | 'stopped';
}

export async function takeOver(deps: MigrationDeps, given: TakeOver): Promise<Taken> {
  const move = await withOwnPeers(deps, given);
  const { printLine, paths, clock } = deps;
  const vips = move.plan.spec.vips.map(({ address }) => address);
  const { already, placements } = await preflight(deps, move, vips);
  const cluster = await KubernetesTakeover.open(deps, move);
  const before = await baseline(deps, move);
  const record = { ...recordOf(move, vips), ...cluster?.record };
  const contest = await openContest(deps, record);
  const progress: Progress = { record, contest, cluster, already, step: 'balancing' };
  // For a routed VIP, Holdfast gets its session with the router only when the old tool has stopped,
  // and cannot hold the VIP before that. So the wait for Holdfast to hold such a VIP comes after
  // the stop, instead of before it.
  const isRouted = record.kubernetes?.isRouted === true;
  let services: ServicesTaken | undefined;
  writeMigration(paths, record);
  try {
    if (already) await contest.begin();
    else {
      const claim = await startBalancing(deps, move, before);
      printLine('taking over the VIP …');
      progress.step = 'electing';
      await contest.begin();
      if (!isRouted) await waitForRelease(deps, placements, contest);
      await claim();
      if (!isRouted) await waitForHolder(deps, vips);
      // If the user gave no command that starts the old tool again, its stop cannot be undone, so
      // the ports are checked before the stop as well as after it. With such a command, the later
      // check suffices, and the old tool is stopped without delay.
      if (move.start === undefined && !isRouted) await verifyPorts(clock, before);
    }
    await cluster?.beforeStop();
    printLine('stopping the old tool on this host …');
    progress.step = 'stopping';
    await serve(move.stop);
    progress.step = 'stopped';
    services = await cluster?.afterStop();
    await (isRouted ? waitForRoutes : removeLeftovers)(deps, vips);
    await sleep(clock, AGENT_ADVERTISES_WITHIN_MS);
    await verifyPorts(clock, before);
    await cluster?.verify();
    writeMigration(paths, { ...record, phase: 'taken' });
  } catch (error) {
    printLine('rolling back …');
    const outcome = await undo(deps, move, progress).catch(
      (failure: unknown) => `the rollback failed: ${describeError(failure)}`,
    );
    throw withOutcome(error, outcome);
  }
  await leave(deps, contest);
  if (before.length > 0) printLine('all checked ports respond as before');
  const ports = before.map(({ address, port, responses }) => ({ address, port, responses }));
  return { vips, already, ports, services };
}

async function preflight(
  deps: MigrationDeps,
  { plan, tools, accepted = [] }: TakeOver,
  vips: readonly string[],
): Promise<{ readonly already: boolean; readonly placements: readonly VipPlacement[] }> {
  const status = await readStatus(deps);
  const already = hasTaken(status, vips);
  requireHealthyCluster(status);
  if (vips.length > 0) await requireRedundancy(deps, status, { tools, plan });
  // Taking the VIPs over requires this host to be a voter. But if Holdfast already holds them, this
  // run only has to stop the old tool, which also works on a learner, such as a fourth host.
  if (!already || vips.length === 0) requireVoter(await readStatus(deps));
  const earlier = readMigration(deps.paths);
  if (earlier !== null && (earlier.vips.length === 0) !== (vips.length === 0)) {
    throw refusal(
      'another migration is in progress on this host',
      'finish it or roll it back first',
    );
  }
  const held = vips.find((vip) => hasTaken(status, [vip]));
  if (held !== undefined && !already) {
    throw refusal(
      `Holdfast already holds ${held}, but not all VIPs of this host`,
      'give all hosts the same VIPs, or run `holdfast migrate rollback` and begin on this host',
    );
  }
  const instances = tools.keepalived?.instances ?? [];
  const { placements, remarks: moved } = await inspectInterfaces(deps, plan.spec, instances);
  const remarks = [...moved, ...kubeVipFindings(tools.kubeVip, placements)];
  if (remarks.length > 0) deps.printLine(remarksText({ remarks }));
  requireAccepted(remarks, accepted);
  // An interrupted run may have left frontends in the spec. They are removed, or they would answer
  // the probes that record how the old tool responds.
  if (!already && status.vips.some(({ address }) => vips.includes(address))) {
    await applyEditBy(deps.agent, { yes: true }, (spec) => without(spec, new Set(vips)));
  }
  return { already, placements };
}

async function baseline(
  { clock, printLine }: MigrationDeps,
  { plan, ignoredPorts = [] }: TakeOver,
): Promise<readonly PortState[]> {
  const targets = portTargets(clock, plan).filter(({ port }) => !ignoredPorts.includes(port));
  if (targets.length === 0) return [];
  printLine('checking the ports of the VIP …');
  const states = await recordPorts(clock, targets);
  const rows = states.map((each) => [each.address, `${each.port}`, each.responses.join(', ')]);
  printLine(table(['vip', 'port', 'response'], rows).trimEnd());
  return states;
}

/** Undoes a failed run as far as possible, and returns a description of the resulting state. */
async function undo(
  deps: MigrationDeps,
  { start }: TakeOver,
  { record, contest, cluster, already, step }: Progress,
): Promise<string> {
  const { vips } = record;
  const rolledBack = 'the migration was rolled back';
  // `contest` takes part in the old tool's election. If the agent is unreachable, end it before
  // throwing, because its timer would keep this process from exiting.
  const status = await readStatus(deps).catch(async (error: unknown) => {
    await contest.handBack();
    throw error;
  });
  if (!hasTaken(status, vips)) {
    if (step !== 'balancing') await contest.handBack();
    await applyEditBy(deps.agent, { yes: true }, (spec) => without(spec, new Set(vips)));
    removeMigration(deps.paths);
    return rolledBack;
  }
  await leave(deps, contest);
  if (step === 'stopped' && start === undefined) {
    return 'Holdfast keeps the VIP until you run `holdfast migrate rollback --start COMMAND`';
  }
  const restart = (step === 'stopping' || step === 'stopped' ? start : undefined) ?? 'true';
  if (already && (vips.length > 0 || !cluster?.changesCluster)) {
    const run = (): Promise<void> => serve(restart);
    await (cluster?.changesCluster ? returnToKubernetes(deps, record, run) : run());
    return 'the old tool runs on this host, and Holdfast keeps the VIP';
  }
  await giveBack(deps, record, restart);
  return rolledBack;
}

function withOutcome(error: unknown, outcome: string): OperatingError {
  const known = error instanceof OperatingError ? error : null;
  return new OperatingError({
    code: errorCode(error) ?? 'migration-refused',
    message: `${known?.message ?? describeError(error)}; ${outcome}`,
    hint: known?.hint ?? 'see `holdfast status`',
    facts: known?.facts ?? {},
    cause: error,
  });
}

async function leave({ printLine }: MigrationDeps, contest: Contest): Promise<void> {
  await contest.leave().catch((error: unknown) => printLine(`warning: ${describeError(error)}`));
}

function recordOf({ tools, plan }: TakeOver, vips: readonly string[]): MigrationRecord {
  const { keepalived, files } = tools;
  const leftWith = (program: BalancerProgram): readonly string[] =>
    plan.left?.[program] ?? tools[program]?.left ?? [];
  const replaced = (program: BalancerProgram): string | null => {
    const isReplaced = leftWith(program).length === 0 && tools[program]?.frontends.length !== 0;
    return isReplaced ? (files[program] ?? null) : null;
  };
  return {
    version: 1,
    phase: 'begun',
    vips,
    left: leftWith('haproxy'),
    leftWithNginx: leftWith('nginx'),
    elections: electionsOf(keepalived?.instances ?? []),
    lease: null,
    files: { ...files, haproxy: replaced('haproxy'), nginx: replaced('nginx') },
  };
}

function waitForRoutes(deps: MigrationDeps, vips: readonly string[]): Promise<void> {
  return waitForHolder(deps, vips, 60_000);
}

/**
 * A stopped kube-vip may leave the VIP on this host's interface, as an address that never expires.
 * If Holdfast holds the VIP on this host, the address belongs there. In any other case, this waits
 * for the address to disappear, and removes it if it stays.
 */
async function removeLeftovers(deps: MigrationDeps, vips: readonly string[]): Promise<void> {
  using table = createAddressTable(deps.clock);
  const isGone = async (): Promise<boolean> => {
    const { vips: held } = await readStatus(deps);
    if (held.some(({ heldHere }) => heldHere)) return true;
    const here = table.links().flatMap(({ addresses }) => addresses);
    return !here.some(({ address }) => vips.includes(address));
  };
  const problem = (): string => 'the VIP is still on this host';
  const wait = { withinMs: POD_STOPS_WITHIN_MS, problem, hint: '' };
  await waitUntil(deps.clock, isGone, wait).catch(() => table.remove(vips));
}

/**
 * Adds the frontends to the spec while the old tool still holds the VIPs, and checks that they
 * work. Holdfast does not announce the VIPs yet. Calling the returned function changes the spec
 * again, so that Holdfast claims them.
 */
async function startBalancing(
  deps: MigrationDeps,
  { plan, ignoredPorts = [] }: TakeOver,
  before: readonly PortState[],
): Promise<() => Promise<unknown>> {
  const { printLine, agent, clock } = deps;
  const open = new Set(
    before.filter((each) => !isClosed(each)).map((each) => `${each.address} ${each.port}`),
  );
  const frontends = plan.spec.frontends.filter(({ vip, port }) => {
    if (!plan.isAssumed || open.has(`${vip} ${port}`)) return true;
    printLine(`port ${port} of ${vip} has not responded, so it gets no frontend`);
    return false;
  });
  const wanted = withMembers({ ...plan.spec, frontends }, membersOf(await readStatus(deps)));
  printLine('starting load balancing alongside the old tool …');
  await applyEditBy(agent, { yes: true }, (spec) => joined(spec, wanted, nowhere));
  await served(
    deps,
    frontends.filter(({ port }) => !ignoredPorts.includes(port)),
  );
  await dataPathsInstalled(deps);
  await verifyPorts(clock, before);
  await leadHere(deps);
  return prepareEdit(agent, { yes: true }, (spec) => joined(spec, wanted, null));
}

function membersOf({ members }: StatusDocument): ReadonlySet<string> {
  const serving = members.filter(({ role }) => role !== 'witness' && role !== 'speaker');
  return new Set(serving.map(({ address }) => hostOf(address)));
}

/** Waits until this host sees a healthy backend for each frontend. */
async function served(deps: MigrationDeps, wanted: Spec['frontends']): Promise<void> {
  const ports = new Set(wanted.map(({ vip, port }) => `${vip} ${port}`));
  let missing = '';
  const isServed = async (): Promise<boolean> => {
    const all = (await readStatus(deps)).frontends;
    const ours = all.filter(({ address, port }) => ports.has(`${address} ${port}`));
    const bad = ours.find(({ backends }) => !backends.some(({ state }) => state === 'up'));
    missing = bad === undefined ? 'a frontend' : `${bad.name} (${bad.backends[0]?.reason ?? ''})`;
    return ours.length === wanted.length && bad === undefined;
  };
  await waitUntil(deps.clock, isServed, {
    withinMs: SERVED_WITHIN_MS,
    problem: () => `no backend of ${missing} is healthy`,
    hint: 'fix the backends or their health check, or pass --ignore-port',
  });
}

/**
 * Waits until every frontend has its data path. Until then the old tool still answers on the VIP's
 * ports, so probing them would say nothing about Holdfast.
 */
function dataPathsInstalled(deps: MigrationDeps): Promise<void> {
  let pending: string | undefined;
  const isInstalled = async (): Promise<boolean> => {
    pending = (await readStatus(deps)).frontends.find((each) => each.dataPathPending)?.name;
    return pending === undefined;
  };
  return waitUntil(deps.clock, isInstalled, {
    withinMs: INSTALLED_WITHIN_MS,
    problem: () => `${pending} has no data path yet`,
    hint: 'see `journalctl -u holdfast`',
  });
}

/**
 * Waits until no other host answers for the VIPs. A VIP that is on this host need not be released,
 * because Holdfast takes it over where it is.
 */
async function waitForRelease(
  deps: MigrationDeps,
  vips: readonly VipPlacement[],
  contest: Contest,
): Promise<void> {
  const { clock } = deps;
  let mac = '';
  const isSilent = async (): Promise<boolean> => {
    // Nobody serves the VIPs between the old holder's release and the end of the last probe. The
    // probes run in parallel to keep that outage short.
    for (let at = 0; at < vips.length; at += PROBES_AT_ONCE) {
      const probes = vips.slice(at, at + PROBES_AT_ONCE).map((vip) => vipAnswers(vip, clock));
      mac = (await Promise.all(probes)).find((answer) => answer !== null) ?? '';
      if (mac !== '') return false;
    }
    return true;
  };
  await waitUntil(clock, isSilent, {
    withinMs: RELEASED_WITHIN_MS,
    everyMs: 1,
    problem: () =>
      `${mac} still holds the VIP${contest.problem === null ? '' : ` (${contest.problem})`}`,
    hint: 'run this on the host that holds the VIP',
  });
}
