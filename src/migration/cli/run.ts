/**
 * `migrate run`. Holdfast first takes over load balancing while the old tool keeps the VIP. It then
 * claims the VIP: in place if this host has it, and otherwise after winning the old tool's
 * election, so that the old holder releases it first. The old tool is stopped last. After each step
 * the VIP's ports must respond as before, or all steps are undone.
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

export { without };

/**
 * How long to wait for the first successful health check. Clients already use the new frontends
 * meanwhile.
 */
const SERVED_WITHIN_MS: Millis = 20_000;
/** Twice as long as the self-tests of the largest spec take. */
const INSTALLED_WITHIN_MS: Millis = 180_000;
/**
 * How long to wait for the old holder to release the VIP. keepalived does so as soon as it hears a
 * higher priority. kube-vip does so at its renew deadline, which is ten seconds by default.
 */
const RELEASED_WITHIN_MS: Millis = 30_000;
/** How long a kubelet takes to stop a pod. */
const POD_STOPS_WITHIN_MS: Millis = 15_000;
/**
 * Once it holds the VIP, the agent sends VRRP advertisements so that the remaining keepaliveds stay
 * backups. It checks only once a second whether it has to.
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
  /** Ports that may change or lack a healthy backend. */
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
  // For a routed VIP, Holdfast gets its session with the router only when the old tool has stopped.
  // The wait for a holder then comes after the stop.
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
      // Without a start command, the stop cannot be undone, so the ports are checked first. With
      // one, the check after the stop suffices, and the old tool is stopped without delay.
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
  // If Holdfast already holds the VIPs, this run only has to stop the old tool. A learner, such as
  // a fourth host, can do that too.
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
  // If the agent is unreachable, stop taking part in the old tool's election (`contest`) before
  // failing. Its timer would keep this process alive.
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
 * A stopped kube-vip may leave the VIP on this host, as an address that never expires. Unless
 * Holdfast holds the VIP here, this waits for the address to go, and removes it if it stays.
 */
async function removeLeftovers(deps: MigrationDeps, vips: readonly string[]): Promise<void> {
  const table = createAddressTable(deps.clock);
  try {
    const isGone = async (): Promise<boolean> => {
      const { vips: held } = await readStatus(deps);
      if (held.some(({ heldHere }) => heldHere)) return true;
      const here = table.links().flatMap(({ addresses }) => addresses);
      return !here.some(({ address }) => vips.includes(address));
    };
    const otherwise = (): OperatingError => refusal('the VIP is still on this host', '');
    await waitUntil(deps.clock, isGone, { withinMs: POD_STOPS_WITHIN_MS, otherwise }).catch(() =>
      table.remove(vips),
    );
  } finally {
    table.close();
  }
}

/**
 * Adds the frontends to the spec while the old tool still holds the VIPs, and checks them. Returns
 * a function that applies the second change to the spec, with which Holdfast claims the VIPs.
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
    otherwise: () =>
      refusal(
        `no backend of ${missing} is healthy`,
        'fix the backends or their health check, or pass --ignore-port',
      ),
  });
}

/**
 * Waits until every frontend has its data path. Before that, the old tool would answer the port
 * check in place of Holdfast.
 */
function dataPathsInstalled(deps: MigrationDeps): Promise<void> {
  let pending: string | undefined;
  const isInstalled = async (): Promise<boolean> => {
    pending = (await readStatus(deps)).frontends.find((each) => each.dataPathPending)?.name;
    return pending === undefined;
  };
  return waitUntil(deps.clock, isInstalled, {
    withinMs: INSTALLED_WITHIN_MS,
    otherwise: () => refusal(`${pending} has no data path yet`, 'see `journalctl -u holdfast`'),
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
    // The probes run in parallel, because nobody serves the VIPs from their release until the last
    // probe has ended.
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
    otherwise: () =>
      refusal(
        `${mac} still holds the VIP${contest.problem === null ? '' : ` (${contest.problem})`}`,
        'run this on the host that holds the VIP',
      ),
  });
}
