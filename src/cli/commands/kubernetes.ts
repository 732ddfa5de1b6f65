/** `holdfast kubernetes connect|set|status` and their siblings: LoadBalancer Services. */

import { sleep } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { count } from '../../base/words.ts';
import {
  type Context,
  dataDirSuffix,
  type ExitCode,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withBusyAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { applyEditBy } from '../../cli-common/spec-change.ts';
import { addPool } from '../../cli-common/spec-edit.ts';
import { shortTime, table } from '../../cli-common/table.ts';
import { confirm, unconfirmed } from '../../cli-common/terminal.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { durationValue, joined } from '../../cli-common/values.ts';
import type { DeadNodeReport, KubernetesStatus } from '../../cluster/kubernetes.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { ControllerOptions } from '../../pod/settings.ts';
import { type AccountObject, accountObjects } from '../../services/controller/account.ts';
import {
  type ControllerFlags,
  controllerOptions,
  defaultFlags,
  flagsOf,
  withChangeFlags,
} from '../controller-flags.ts';
import type { Conflict } from '../kubernetes/competitors.ts';
import type { ActiveConnection } from '../kubernetes/connection.ts';
import type { DisconnectOptions } from '../kubernetes/disconnect.ts';
import { findKubeconfig, kubeconfigDefault, kubeconfigFlag } from '../kubernetes/kubeconfig.ts';
import type { ProbeCredentials } from '../kubernetes/probe-token.ts';
import type { SpeakerPlace } from '../kubernetes/speaker-objects.ts';
import type { SpeakerOptions } from '../kubernetes/speakers.ts';
import { imageRepository } from '../manifest/image.ts';
import { gatewayFlag, poolFrom, warnOfPool } from './pool.ts';

interface ConnectOptions extends OutputOptions, Partial<ControllerFlags> {
  readonly kubeconfig?: string;
  readonly pool?: string;
  readonly interface?: string;
  readonly gateway?: string;
  readonly crds?: boolean;
  readonly dryRun?: boolean;
  readonly diff?: boolean;
  /** Connect with a new token even if nothing has changed. */
  readonly renews?: boolean;
  readonly yes?: boolean;
  readonly timeout: string;
}

const diffFlag = ['--diff', 'show what would change, and change nothing'] as const;
/** How long a controller may take to start after a change of leader. */
const CONTROLLER_STARTS_MS = 20_000;
const namespaceDefault = '(default: as before, or holdfast-system)';

export const registerKubernetes: Register = (program, context, setExitCode) => {
  const kubernetes = program
    .command('kubernetes')
    .description('assign VIPs to Services of type LoadBalancer');

  const connecting = withOutput(
    kubernetes.command('connect').description('create a ServiceAccount and start the controller'),
  )
    .option('--pool <range>', 'add the pool `default`, as FIRST-LAST or a CIDR; repeatable', joined)
    .option('--interface <name>', "that pool's interface (default: by subnet)")
    .option(...gatewayFlag, joined)
    .option(...kubeconfigFlag);
  withChangeFlags(connecting)
    .option('--crds', 'install or update the AddressPool and BGPPeer definitions')
    .option('--dry-run', 'only print the ServiceAccount and its RBAC objects')
    .option(...diffFlag)
    .option(
      '--yes',
      'connect even if another load balancer or Holdfast cluster is found, ' +
        'or Services would lose their VIPs',
    )
    .option('--timeout <duration>', 'how long to wait for the controller', '1m')
    .action(async (options: ConnectOptions) => setExitCode(await connect(context, options)));

  withChangeFlags(
    withOutput(
      kubernetes.command('set').description('change options of connect, or renew its account'),
    ),
  )
    .option(...kubeconfigFlag)
    .option('--yes', 'confirm: Services lose their VIPs, or another load balancer serves them too')
    .option('--timeout <duration>', 'how long to wait for the controller', '1m')
    .action(async (options: ConnectOptions) => setExitCode(await set(context, options)));

  withOutput(kubernetes.command('add-speakers').description('run a speaker pod on every worker'))
    .option(
      '--image <name>',
      `default: this version, from the running speakers' repository or ${imageRepository}`,
    )
    .option('-f, --values <file>', "a file with the Helm chart's values to change")
    .option('-n, --namespace <name>', `created if it is missing ${namespaceDefault}`)
    .option(...kubeconfigFlag)
    .option(...diffFlag)
    .option('--yes', 'make an existing namespace privileged')
    .option('--timeout <duration>', 'how long to wait for the pods', '5m')
    .action(async (options: SpeakerOptions) => {
      const { addSpeakers } = await import('../kubernetes/speakers.ts');
      setExitCode(await addSpeakers(context, options));
    });

  withOutput(
    kubernetes.command('remove-speakers').description('delete those pods, and their keys and data'),
  )
    .option('-n, --namespace <name>', `where they run ${namespaceDefault}`)
    .option(...kubeconfigFlag)
    .option('--yes', 'confirm the removal')
    .option('--timeout <duration>', 'how long to wait for the workers', '5m')
    .action(async (options: SpeakerPlace) =>
      (await import('../kubernetes/remove-speakers.ts')).removeSpeakers(context, options),
    );

  withOutput(
    kubernetes.command('status').description('show the controller and Services with problems'),
  ).action(async (options: OutputOptions) => {
    const status = await withAgent(context, options, (agent) => agent.kubernetesStatus());
    print(context, options, status, statusText(status));
    setExitCode(isRunning(status) ? 0 : 1);
  });

  withOutput(
    kubernetes
      .command('disconnect')
      .description('stop the controller and release all Service VIPs'),
  )
    .option(
      '--kubeconfig <file>',
      `kubeconfig for deleting the ServiceAccount ${kubeconfigDefault}`,
    )
    .option('--keep-account', 'leave the ServiceAccount and its RBAC objects')
    .option('--yes', 'confirm the release of Service VIPs')
    .action(async (options: DisconnectOptions) =>
      (await import('../kubernetes/disconnect.ts')).disconnect(context, options),
    );
};

/**
 * `kubernetes set`: repeats `connect`, but only for the Kubernetes cluster that is already
 * connected.
 */
async function set(context: Context, options: ConnectOptions): Promise<ExitCode> {
  const { activeConnection } = await import('../kubernetes/connection.ts');
  const { refuseOtherCluster } = await import('../kubernetes/speaker-objects.ts');
  const active = await withAgent(context, options, activeConnection);
  if (active === null) throw notConnected();
  if (active.isOfChart) throw setByChart();
  const kubeconfig = options.kubeconfig ?? findKubeconfig(context);
  await withAgent(context, options, (agent) => refuseOtherCluster(agent, kubeconfig));
  return connect(context, { ...options, kubeconfig, renews: true });
}

function notConnected(): OperatingError {
  return new OperatingError({
    code: 'not-connected',
    message: 'there are no options to change, because Holdfast is not connected to Kubernetes',
    hint: 'run `holdfast kubernetes connect`, which takes the same options',
  });
}

function setByChart(): OperatingError {
  return new OperatingError({
    code: 'owned-by-helm',
    message: 'the voter pods set these options, and would undo a change; nothing was changed',
    hint: "change the chart's values under `services` with `helm upgrade`",
  });
}

async function connect(context: Context, options: ConnectOptions): Promise<ExitCode> {
  // A mistyped flag is reported before the agent or Kubernetes is contacted.
  controllerOptions({ ...defaultFlags, ...options });
  const pool = defaultPool(options);
  const definitions = options.crds
    ? (await import('../../services/resources/definitions.ts')).resourceDefinitions()
    : [];
  if (options.dryRun) return printObjects(context, options, definitions);
  const timeoutMs = durationValue('--timeout', options.timeout);
  const kubeconfig = options.kubeconfig ?? findKubeconfig(context);
  const { createAccount, deleteDrainHold } = await import('../../services/controller/setup.ts');
  const { surveyCluster, speakerNeed, speakerText } = await import('../kubernetes/survey.ts');
  const { conflictsWith } = await import('../kubernetes/competitors.ts');
  const { activeConnection, connectRisks } = await import('../kubernetes/connection.ts');
  const { changesText, connectionChanges } = await import('../kubernetes/changes.ts');
  const { untilEstablished } = await import('../kubernetes/definitions.ts');
  const { apiBackends, obtainProbeToken } = await import('../kubernetes/probe-token.ts');
  return withBusyAgent(context, options, async (agent) => {
    // This call fails if there is no leader, so the command stops before it creates anything in
    // Kubernetes.
    const before = await agent.kubernetesStatus();
    const active = await activeConnection(agent);
    if (active !== null && !options.yes) await refuseToLoseVips(active, kubeconfig);
    const { account, ciliumText } = await chooseOptions(options, active, kubeconfig);
    const { nodes, competitors } = await surveyCluster(kubeconfig);
    const conflicts = conflictsWith(account, competitors);
    const beginsToCompete =
      active?.hasPools === true && conflicts.length > conflictsWith(active, competitors).length;
    reportConflicts(context, conflicts, (pool !== null || beginsToCompete) && !options.yes);
    const { cluster, members } = await agent.status({ linearizable: false });
    const risks = await connectRisks(context.terminal, cluster.id, active, kubeconfig, account);
    if (risks.length > 0) await confirm(context.terminal, risks.join('; '), options);
    const poolChanges = pool === null ? [] : await addDefaultPool(context, agent, pool, options);
    if (pool !== null && !account.isDefault && options.classOnly === undefined) {
      context.terminal.err(
        'note: the earlier --class-only still applies; to serve Services without a class, run ' +
          '`holdfast kubernetes set --no-class-only`\n',
      );
    }
    const wanted = { clusterId: cluster.id, account, definitions };
    const pending = await connectionChanges(kubeconfig, active, wanted);
    const backends = await apiBackends(agent, members);
    let probe: ProbeCredentials = {};
    if (pending.length === 0) {
      probe = await obtainProbeToken(kubeconfig, backends);
      if (options.renews || !(await isWorking(context, agent, timeoutMs, probe)))
        pending.push("~ the controller's tokens");
    }
    const changes = [...poolChanges, ...pending];
    const outcome = { changed: changes.length > 0, changes };
    if (options.diff) {
      print(context, options, { connected: before.connected, ...outcome }, changesText(changes));
      return 0;
    }
    if (pending.length > 0) {
      if (holdsDrains(before) && account.drainHoldImage === undefined)
        await deleteDrainHold(kubeconfig);
      const created = await createAccount(kubeconfig, cluster.id, account, definitions);
      probe = await obtainProbeToken(kubeconfig, backends);
      await agent.connectKubernetes({ ...created, ...account, probeToken: probe.token });
    }

    const status = await untilRunning(context, agent, timeoutMs);
    if (options.crds) await untilEstablished(context, kubeconfig, definitions, timeoutMs);
    const { problem } = probe;
    if (problem !== undefined)
      context.terminal.err(`warning: the health check gets no credentials: ${problem}\n`);
    const speakers = speakerNeed(members, nodes);
    const advice = ciliumText + speakerText(speakers, dataDirSuffix(pathsOf(options)));
    const text = `${statusText(status)}\n${advice}`;
    const found = { speakers, competitors: conflicts.map(({ name }) => name) };
    print(context, options, { ...status, ...found, ...outcome }, text);
    return isRunning(status) ? 0 : 1;
  });
}

/**
 * Completes the command line. An option that it leaves out keeps the value that is in effect, and
 * has its default only if Holdfast is not connected yet. Where Cilium runs, that default includes
 * `--mark-dead-pods`, and `ciliumText` says so.
 */
async function chooseOptions(
  given: Partial<ControllerFlags>,
  active: ActiveConnection | null,
  kubeconfig: string,
): Promise<{ readonly account: ControllerOptions; readonly ciliumText: string }> {
  const { runsCilium } = await import('../../services/controller/cilium-presence.ts');
  const flags = { ...(active === null ? defaultFlags : flagsOf(active)), ...given };
  const isUndecided = flags.markDeadPods === undefined && flags.avoidDeadNodes;
  if (!isUndecided || !(await runsCilium(kubeconfig)))
    return { account: controllerOptions(flags), ciliumText: '' };
  return {
    account: controllerOptions({ ...flags, markDeadPods: true }),
    ciliumText:
      'Cilium runs here, so --mark-dead-pods is on: the controller may patch pods/status, and\n' +
      "marks a dead node's pods as not ready. To turn it off, run\n" +
      '`holdfast kubernetes set --no-mark-dead-pods`.\n\n',
  };
}

/**
 * `--dry-run`. The objects depend on the options in effect and on whether Cilium runs. The command
 * also works on a workstation, which can find out neither, and then goes by its flags alone.
 */
async function printObjects(
  context: Context,
  options: ConnectOptions,
  definitions: readonly AccountObject[],
): Promise<ExitCode> {
  const { activeConnection } = await import('../kubernetes/connection.ts');
  const { formatKubernetesYaml } = await import('../yaml.ts');
  let account = controllerOptions({ ...defaultFlags, ...options });
  try {
    const active = await withAgent(context, options, activeConnection);
    const kubeconfig = options.kubeconfig ?? findKubeconfig(context);
    ({ account } = await chooseOptions(options, active, kubeconfig));
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    const why = describeError(error);
    context.terminal.err(`warning: these objects reflect only the given options: ${why}\n`);
  }
  const items = [...definitions, ...accountObjects(account)];
  const text = items.map(formatKubernetesYaml).join('---\n');
  print(context, options, { apiVersion: 'v1', kind: 'List', items }, text);
  return 0;
}

function defaultPool({ pool, interface: link, gateway }: ConnectOptions): PoolSpec | null {
  if (pool !== undefined) {
    const links = link === undefined ? [] : [link];
    return poolFrom('default', [pool], { autoAssign: true, interface: links, gateway });
  }
  if ((link ?? gateway) === undefined) return null;
  throw new UsageError('--interface and --gateway need --pool');
}

/**
 * Reports other load balancers that would serve the same Services as Holdfast. Such a conflict is
 * an error (`refuses`) if the command adds a pool, or offers existing pools to those Services.
 * Otherwise it is only a warning, because the operator may be connecting just to get credentials
 * for the API servers' health check, or to renew the account.
 */
function reportConflicts(context: Context, conflicts: readonly Conflict[], refuses: boolean): void {
  for (const { message, hint } of conflicts) {
    if (refuses) {
      const harm = `${message}, and the two would overwrite each other`;
      throw unconfirmed(harm, `${hint}; --yes connects anyway`);
    }
    context.terminal.err(`warning: ${message}; ${hint}\n`);
  }
}

/**
 * Adds the pool of `--pool`. If a pool with these addresses already exists, only the interface and
 * gateway that the command gives are changed in it.
 */
async function addDefaultPool(
  context: Context,
  agent: Operations,
  pool: PoolSpec,
  { diff = false }: ConnectOptions,
): Promise<readonly string[]> {
  const { changes } = await applyEditBy(agent, { dryRun: diff }, (spec) => {
    const same = spec.pools?.find(({ addresses }) => addresses.join() === pool.addresses.join());
    if (same !== undefined) {
      const { interface: link, gateway } = pool;
      const changed = { ...same, ...(link && { interface: link }), ...(gateway && { gateway }) };
      return { ...spec, pools: spec.pools?.map((it) => (it === same ? changed : it)) ?? [] };
    }
    if (spec.pools?.some(({ name }) => name === pool.name)) {
      throw new OperatingError({
        code: 'pool-exists',
        message: `the pool ${pool.name} has other addresses; nothing was changed`,
        hint: 'leave out --pool, and add addresses with `holdfast pool add NAME FIRST-LAST`',
      });
    }
    return addPool(pool, { onQuorumLoss: 'keep' })(spec);
  });
  await warnOfPool(context, pool);
  return changes;
}

/**
 * Whether the present connection needs no new tokens: its controller runs, and the health check has
 * a token that the API servers accept, if it needs one.
 */
async function isWorking(
  context: Context,
  agent: Operations,
  timeoutMs: number,
  probe: ProbeCredentials,
): Promise<boolean> {
  const status = await untilRunning(context, agent, Math.min(timeoutMs, CONTROLLER_STARTS_MS));
  if (!status.connected || !isRunning(status)) return false;
  if (status.hasProbeToken !== true) return probe.token === undefined;
  const { frontends } = await agent.status({ linearizable: false });
  const isRefused = frontends.some(({ backends }) => backends.some((it) => it.unauthorized));
  return probe.token !== undefined && !isRefused;
}

async function untilRunning(
  { clock }: Context,
  agent: Operations,
  timeoutMs: number,
): Promise<KubernetesStatus> {
  const deadline = clock.now() + timeoutMs;
  for (;;) {
    const status = await agent.kubernetesStatus();
    if (isRunning(status) || clock.now() >= deadline) return status;
    await sleep(clock, 200);
  }
}

async function refuseToLoseVips(active: ActiveConnection, kubeconfig: string): Promise<void> {
  const { missingServices } = await import('../kubernetes/connection.ts');
  const names = await missingServices(active, kubeconfig);
  if (names === null) return;
  throw unconfirmed(
    'this looks like another Kubernetes cluster: it has none of the Services that have VIPs ' +
      `(${names}), and they would lose them`,
    "check the kubeconfig's current context, or repeat it with --yes to confirm",
  );
}

function holdsDrains(status: KubernetesStatus): boolean {
  return status.connected && status.holdsDrains === true;
}

function isRunning(status: KubernetesStatus): boolean {
  return status.connected && status.controller.state === 'running';
}

function deadNodeText({ name, markedPods, keptPods, keptBecause }: DeadNodeReport): string {
  const why = keptBecause === 'most-nodes' ? 'most nodes look dead' : 'last endpoints of a Service';
  const kept = keptPods === 0 ? '' : `, ${keptPods} left ready: ${why}`;
  return `${name} (${count(markedPods, 'pod')} marked as not ready${kept})`;
}

function statusText(status: KubernetesStatus): string {
  if (!status.connected)
    return 'not connected; run `holdfast kubernetes connect --pool FIRST-LAST`\n';
  const { state, member, error, server, tokenExpires, services, problems, problemCount } =
    status.controller;
  const { deadNodes, heldDrains } = status.controller;
  const facts = Object.entries({
    Controller: `${state} on ${member}`,
    Error: error,
    'API server': server,
    Discovered: status.apiServers.map(({ address }) => address).join(', '),
    'Not members': status.nonMemberNodes.join(', '),
    Class: `${status.loadBalancerClass}${status.isDefault ? ', and Services without a class' : ''}`,
    Token: tokenExpires && `valid until ${shortTime(tokenExpires)}, renewed automatically`,
    Checks: status.hasProbeToken ? 'use a token without a role, renewed automatically' : '',
    Services: server && `${services}`,
    VIPs: `${status.addresses}`,
    Avoidance: status.avoidsDeadNodes === false ? 'off: dead nodes get new connections' : '',
    'Dead nodes': deadNodes && (deadNodes.map(deadNodeText).join('; ') || 'none'),
    Drains: heldDrains && `waiting: ${heldDrains.join(', ') || 'none'}`,
  });
  const lines = facts
    .filter(([, value]) => value)
    .map(([name, value]) => `${`${name}:`.padEnd(13)}${value}\n`);
  // A message can quote a Service's annotations. Control characters are replaced, so that an
  // annotation cannot control the terminal.
  const rows = problems.map(({ service, reason, message }) => [
    service,
    reason,
    message.replaceAll(/\p{C}/gu, '?'),
  ]);
  if (rows.length > 0) lines.push('\n', table(['service', 'reason', 'message'], rows));
  if (problemCount > rows.length) lines.push(`and ${problemCount - rows.length} more\n`);
  return lines.join('');
}
