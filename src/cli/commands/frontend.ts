/** `holdfast frontend add|remove|list`: the ports that are served on the VIPs. */

import { type OutputOptions, print, type Register, withOutput } from '../../cli-common/context.ts';
import { type EditOptions, editSpec } from '../../cli-common/spec-change.ts';
import { addFrontend, removeFrontend } from '../../cli-common/spec-edit.ts';
import { table } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { addressValue, choiceValue, matchingValue, portValue } from '../../cli-common/values.ts';
import { namePattern, nameRule } from '../../config/names.ts';
import { readLists } from './status.ts';

interface AddOptions extends EditOptions {
  readonly port: string;
  readonly vip?: string;
  readonly memberPort?: string;
  readonly members: boolean;
  readonly check: string;
  readonly checkHost?: string;
  readonly checkPath?: string;
  readonly scheduler: string;
  readonly prefer: string;
  readonly dataPath: string;
}

const checks = ['tcp', 'http', 'https', 'none'] as const;
const schedulers = ['round-robin', 'weighted', 'least-connections', 'source-hash'] as const;
const preferences = ['any', 'local'] as const;
const dataPaths = ['auto', 'relay', 'nftables', 'ipvs', 'proxy', 'http', 'none'] as const;

export const registerFrontend: Register = (program, context) => {
  const frontend = program
    .command('frontend')
    .description('manage frontends, the ports of control-plane VIPs');

  withOutput(frontend.command('add').description('add a load-balanced port to a VIP'))
    .argument('<name>')
    .requiredOption('--port <port>', 'the port on the VIP')
    .option('--vip <address>', 'which VIP (default: the only one)')
    .option('--member-port <port>', 'backend port on the members (default: the frontend port)')
    .option('--no-members', 'do not use the members as backends; see `backend add`')
    .option('--check <type>', `health check type: ${checks.join(', ')}`, 'tcp')
    .option('--check-host <name>', 'Host header of an http or https check')
    .option('--check-path <path>', 'path of an http or https check (default: /readyz)')
    .option('--scheduler <name>', schedulers.join(', '), 'round-robin')
    .option(
      '--prefer <policy>',
      "any, or local: prefer this host's backend while it is healthy",
      'any',
    )
    .option('--data-path <name>', dataPaths.join(', '), 'auto')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (name: string, options: AddOptions) => {
      const { defaultHealthCheck } = await import('../../cluster/spec/defaults.ts');
      const port = portValue('--port', options.port);
      const memberPort = portValue('--member-port', options.memberPort ?? options.port);
      const type = choiceValue('--check', options.check, checks);
      const { checkHost: host, checkPath: path } = options;
      if ((host ?? path) !== undefined && !type.startsWith('http')) {
        throw new UsageError('--check-host and --check-path need --check http or https');
      }
      const edit = addFrontend({
        name: matchingValue('the name', name, namePattern, nameRule),
        vip: options.vip === undefined ? null : addressValue('--vip', options.vip),
        port,
        protocol: 'tcp',
        dataPath: choiceValue('--data-path', options.dataPath, dataPaths),
        scheduler: choiceValue('--scheduler', options.scheduler, schedulers),
        prefer: choiceValue('--prefer', options.prefer, preferences),
        memberPort: options.members ? memberPort : null,
        healthCheck: {
          ...defaultHealthCheck,
          type,
          path: path ?? defaultHealthCheck.path,
          ...(host !== undefined && { host }),
        },
      });
      await editSpec(context, options, edit);
    });

  withOutput(frontend.command('remove').description('remove a frontend'))
    .argument('<name>')
    .option('--yes', 'confirm: the port stops answering')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (name: string, options: EditOptions) => {
      await editSpec(context, options, removeFrontend(name));
    });

  withOutput(
    frontend.command('list').description('list the frontends as this node knows them'),
  ).action(async (options: OutputOptions) => {
    const { frontends } = await readLists(context, options);
    const rows = frontends.map((each) => [
      each.name,
      each.address,
      String(each.port),
      each.dataPath,
      `${each.backends.filter((one) => one.state === 'up').length}/${each.backends.length}`,
      each.dataPathReason,
    ]);
    const header = ['frontend', 'vip', 'port', 'data path', 'backends up', 'reason'];
    print(context, options, { frontends }, table(header, rows));
  });
};
