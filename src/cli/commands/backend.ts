/** `holdfast backend add|remove|drain|undrain|list`: the API servers behind the frontends. */
import { OperatingError } from '../../base/errors.ts';
import { canonicalIp } from '../../base/ip.ts';
import {
  type Context,
  type OutputOptions,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import { type EditOptions, editSpec } from '../../cli-common/spec-change.ts';
import { addBackend, drainBackend, removeBackend } from '../../cli-common/spec-edit.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { choiceValue, integerValue } from '../../cli-common/values.ts';
import { parseEndpoint } from '../../config/endpoint.ts';
import { backendTable } from '../status-text.ts';
import { readLists } from './status.ts';

interface BackendOptions extends EditOptions {
  readonly frontend?: string;
  readonly weight?: string;
  readonly mode?: string;
  readonly backup?: boolean;
}

const MAX_WEIGHT = 256;
const modes = ['masquerade', 'direct', 'tunnel'] as const;

export const registerBackend: Register = (program, context) => {
  const backend = program
    .command('backend')
    .description('manage backends: add, remove, drain, list');

  withOutput(backend.command('add').description('add a static backend, or change one'))
    .argument('<address:port>', 'IP address or DNS name, and port')
    .option('--frontend <name>', 'frontend name (default: the only one)')
    .option('--weight <n>', `relative weight, 1 to ${MAX_WEIGHT} (initially 1)`)
    .option('--mode <name>', 'masquerade (initial setting, uses NAT), direct or tunnel')
    .option('--backup', 'use it only while no other backend is available')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (given: string, options: BackendOptions) => {
      const { frontend = null, weight, mode } = options;
      const added = {
        ...backendAt(given),
        ...(weight !== undefined && { weight: integerValue('--weight', weight, 1, MAX_WEIGHT) }),
        ...(mode !== undefined && { mode: choiceValue('--mode', mode, modes) }),
        ...(options.backup === true && { backup: true }),
      };
      await editSpec(context, options, addBackend(frontend, added));
    });

  withOutput(backend.command('remove').description('remove a static backend'))
    .argument('<address[:port]>')
    .option('--frontend <name>', 'frontend name (default: all that use the backend)')
    .option('--yes', 'confirm: remove even the last backend')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (given: string, options: BackendOptions) => {
      await refuseMember(context, options, given);
      await editSpec(context, options, removeBackend(options.frontend ?? null, given));
    });

  for (const draining of [true, false]) {
    const name = draining ? 'drain' : 'undrain';
    const what = draining
      ? 'stop sending new connections to a backend'
      : 'resume sending new connections to a backend';
    withOutput(backend.command(name).description(what))
      .argument('<backend>', 'name of a member, or address[:port]')
      .option('--frontend <name>', 'frontend name (default: all that use the backend)')
      .option('--yes', 'confirm: drain even the last backend')
      .option('--dry-run', 'show what would change, and change nothing')
      .action(async (given: string, options: BackendOptions) => {
        const memberNames = await memberNamesOf(context, options);
        const frontend = options.frontend ?? null;
        const edit = drainBackend({ frontend, backend: given, draining, memberNames });
        await editSpec(context, options, edit);
      });
  }

  withOutput(backend.command('list').description('list the backends as this node sees them'))
    .option('--frontend <name>', 'frontend name (default: all)')
    .action(async (options: OutputOptions & { readonly frontend?: string }) => {
      const { frontends } = await readLists(context, options);
      const wanted = frontends.filter(({ name }) => (options.frontend ?? name) === name);
      const text = wanted.map((each) => `${each.name}\n${backendTable(each)}`).join('\n');
      print(context, options, { frontends: wanted }, text);
    });
};

function backendAt(given: string): { readonly address: string; readonly port: number } {
  // The port is required, because there is no sensible default.
  const endpoint = /:\d+$/.test(given) ? parseEndpoint(given, 0) : null;
  if (endpoint !== null) return { address: endpoint.host, port: endpoint.port };
  throw new UsageError(`a backend must be ADDRESS:PORT, got ${JSON.stringify(given)}`);
}

async function memberNamesOf(context: Context, options: BackendOptions): Promise<string[]> {
  const { members } = await readLists(context, options);
  return members.map((member) => member.name);
}

/**
 * Refuses `backend remove` for a cluster member, and explains why. A member becomes a backend
 * automatically and is not in the list of static backends, which an operator can easily overlook.
 */
async function refuseMember(
  context: Context,
  options: BackendOptions,
  given: string,
): Promise<void> {
  if (canonicalIp(given) !== null || given.includes(':')) return;
  if (!(await memberNamesOf(context, options)).includes(given)) return;
  throw new OperatingError({
    code: 'backend-is-member',
    message: `${given} is a backend because it is a member`,
    hint: `stop new connections to it with \`holdfast backend drain ${given}\``,
  });
}
