/**
 * `holdfast migrate plan|run|rollback|finish`: migrates from another tool, such as keepalived with
 * HAProxy or kube-vip, without changing the VIP.
 */
import type { Command } from 'commander';
import { OperatingError } from '../../base/errors.ts';
import {
  type Context,
  depsOf,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { joined, listed, portValue, single } from '../../cli-common/values.ts';
import type { MigrationDeps } from '../../migration/cli/deps.ts';
import type { OldToolOptions } from '../../migration/cli/old-tools.ts';
import type { Plan } from '../../migration/plan.ts';
import type { MigrationRecord } from '../../migration/record.ts';

type PlanOptions = OutputOptions & OldToolOptions;
type RunOptions = PlanOptions & {
  readonly stop?: string;
  readonly start?: string;
  readonly accept?: string;
  readonly ignorePort?: string;
  readonly kubeconfig: string;
};
type RollbackOptions = OutputOptions & { readonly start?: string };
type FinishOptions = OutputOptions & { readonly disable?: string };

export const registerMigrate: Register = (program, context) => {
  const migrate = program
    .command('migrate')
    .description('migrate from keepalived and HAProxy, or from kube-vip or MetalLB');

  withOldTools(
    withOutput(migrate.command('plan').description('print the equivalent Holdfast spec')),
  )
    .option('--kubeconfig <file>', 'also read pools and Services from the cluster')
    .option(
      '--cilium <file>',
      "with --resources: Cilium's pools and L2 policies",
      single('--cilium'),
    )
    .option('--resources', 'print pools and BGP peers as Kubernetes resources')
    .action((options: PlanOptions) => (options.resources ? planResources : plan)(context, options));

  withOldTools(withOutput(migrate.command('run').description('take over the VIP on this host')))
    .option('--stop <command>', 'command that stops the old tool (default: detected)')
    .option('--start <command>', 'command that undoes --stop, for an automatic rollback')
    .option('--accept <findings>', 'blocking findings to accept: FILE:LINE,… or all', joined)
    .option('--ignore-port <ports>', 'ports that may change or have no healthy backend', joined)
    .option(
      '--kubeconfig <file>',
      'administrator kubeconfig, for kube-vip and MetalLB',
      '/etc/kubernetes/admin.conf',
    )
    .action((options: RunOptions) => run(context, options));

  withOutput(migrate.command('rollback').description('return the VIP to the old tool'))
    .option('--start <command>', 'command that starts the old tool (default: detected)')
    .action((options: RollbackOptions) => rollback(context, options));

  withOutput(
    migrate.command('finish').description('disable the old tool and archive its configuration'),
  )
    .option('--disable <command>', 'command that disables the old tool (default: systemctl)')
    .action((options: FinishOptions) => finish(context, options));
};

function withOldTools(command: Command): Command {
  return command
    .option('--keepalived <file>', 'path to keepalived.conf', single('--keepalived'))
    .option('--haproxy <file>', 'path to haproxy.cfg', single('--haproxy'))
    .option('--nginx <file>', 'path to nginx.conf', single('--nginx'))
    .option(
      '--kube-vip <file>',
      'path to the kube-vip manifest, Helm values or legacy config.yaml',
      single('--kube-vip'),
    )
    .option('--metallb <file>', "path to MetalLB's resources as YAML", single('--metallb'))
    .option('--set <name=value>', 'a variable that haproxy.cfg uses; repeatable', listed, []);
}

async function plan(context: Context, options: PlanOptions): Promise<void> {
  const { readOldTools } = await import('../../migration/cli/old-tools.ts');
  const { validPlan } = await import('../../migration/cli/review.ts');
  const { specBody } = await import('../../cluster/spec/document.ts');
  const { acceptText, commented, remarksText, stepsOf, stepsText } = await import(
    '../../migration/cli/plan-text.ts'
  );
  const { formatYaml } = await import('../yaml.ts');
  const { apiVersion } = await import('../../cluster/spec/schema.ts');
  const found = validPlan(await readOldTools(context, options));
  const document = { apiVersion, kind: 'Cluster', spec: specBody(found.spec) };
  const { remarks, left } = found;
  const notes = commented(`${remarksText(found)}${acceptText(found)}\n${stepsText(found)}`);
  const text = `${formatYaml(document)}\n${notes}`;
  print(context, options, { document, remarks, left, steps: stepsOf(found) }, text);
  reportFindings(context, found, remarksText);
}

async function planResources(context: Context, options: PlanOptions): Promise<void> {
  const { readOldTools } = await import('../../migration/cli/old-tools.ts');
  const { validPlan } = await import('../../migration/cli/review.ts');
  const { resourcePlanOf } = await import('../../migration/cli/kubernetes/resources.ts');
  const { commented, remarksText } = await import('../../migration/cli/plan-text.ts');
  const { formatKubernetesYaml } = await import('../yaml.ts');
  const tools = await readOldTools(context, options);
  const planned = validPlan(tools);
  const tool = tools.kubeVip ?? tools.metalLb ?? tools.cilium;
  const found = resourcePlanOf(planned, tool?.passwords, tool?.services);
  const omitted =
    planned.spec.vips.length + Number(planned.spec.routes !== undefined) > 0
      ? 'Control-plane VIPs and kernel route settings belong in the spec: omit --resources.\n'
      : '';
  const documents = found.resources.map(formatKubernetesYaml).join('---\n');
  print(context, options, found, `${documents}\n${commented(remarksText(found) + omitted)}`);
  reportFindings(context, found, remarksText);
}

/**
 * Repeats the plan's findings on standard error if the output goes to a file or a pipe. In that
 * output they are only YAML comments, which are easily missed.
 */
function reportFindings<T extends Pick<Plan, 'remarks'>>(
  { terminal }: Context,
  found: T,
  format: (found: T) => string,
): void {
  if (!terminal.isScreen && found.remarks.length > 0) terminal.err(format(found));
}

async function run(context: Context, options: RunOptions): Promise<void> {
  const { readOldTools } = await import('../../migration/cli/old-tools.ts');
  const { requireAccepted, validPlan } = await import('../../migration/cli/review.ts');
  const { remarksText, servicesText } = await import('../../migration/cli/plan-text.ts');
  const { takeOver } = await import('../../migration/cli/run.ts');
  const tools = await readOldTools(context, options);
  const planned = validPlan(tools);
  const accepted = options.accept?.split(',').map((each) => each.trim()) ?? [];
  const ignoredPorts = (options.ignorePort?.split(',') ?? []).map((each) =>
    portValue('--ignore-port', each.trim()),
  );
  if (planned.remarks.length > 0) context.terminal.err(remarksText(planned));
  requireAccepted(planned.remarks, accepted);
  const { startCommand, stopCommand } = await import('../../migration/cli/services.ts');
  const stop = options.stop ?? stopCommand(tools.files);
  // The default start command restarts what the default stop command has stopped. If the operator
  // gives a different `--stop`, there is therefore no default for `--start`.
  const start =
    options.start ?? (options.stop === undefined ? startCommand(tools.files) : undefined);
  const { kubeconfig } = options;
  const taken = await withDeps(context, options, (deps) =>
    takeOver(deps, { tools, plan: planned, stop, start, accepted, ignoredPorts, kubeconfig }),
  );
  const vips = taken.vips.join(', ');
  const text = taken.already
    ? `the old tool has stopped on this host; Holdfast has ${vips}\n`
    : `Holdfast holds ${vips}; now run the same on each other host\n`;
  print(context, options, taken, (vips && text) + servicesText(taken.services));
}

async function rollback(context: Context, options: RollbackOptions): Promise<void> {
  const record = await recordOf(options);
  const { giveBack } = await import('../../migration/cli/rollback.ts');
  const { startCommand } = await import('../../migration/cli/services.ts');
  const start = options.start ?? startCommand(record.files);
  const back = await withDeps(context, options, (deps) => giveBack(deps, record, start));
  const text = back.moved
    ? `the old tool has ${back.vips.join(', ')} again; now run the same on each other host\n`
    : 'the old tool runs on this host again\n';
  print(context, options, back, text);
}

async function finish(context: Context, options: FinishOptions): Promise<void> {
  const stored = await recordOf(options);
  const { leftText } = await import('../../migration/cli/plan-text.ts');
  const { finish: conclude, withBalancersInUse } = await import('../../migration/cli/finish.ts');
  const { disableCommand } = await import('../../migration/cli/services.ts');
  const finished = await withDeps(context, options, async (deps) => {
    const record = await withBalancersInUse(deps, stored);
    const disable = options.disable ?? disableCommand(record.files);
    const left = { haproxy: record.left, nginx: record.leftWithNginx ?? [] };
    return { ...(await conclude(deps, record, disable)), left };
  });
  const lines = finished.kept.map(({ from, to }) => `${from} is kept as ${to}\n`);
  lines.push(leftText(finished.left));
  print(context, options, finished, `${lines.join('')}the migration of this host is complete\n`);
}

async function recordOf(options: OutputOptions): Promise<MigrationRecord> {
  const { readMigration } = await import('../../migration/record.ts');
  const record = readMigration(pathsOf(options));
  if (record !== null) return record;
  throw new OperatingError({
    code: 'no-migration',
    message: 'no migration is in progress on this host',
    hint: 'begin with `holdfast migrate plan`',
  });
}

function withDeps<T>(
  context: Context,
  options: OutputOptions,
  act: (deps: MigrationDeps) => Promise<T>,
): Promise<T> {
  return withAgent(context, options, (agent) => act({ ...depsOf(context, options), agent }));
}
