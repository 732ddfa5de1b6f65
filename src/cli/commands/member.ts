/** `holdfast member …`: lists, configures and removes members. */

import type { Command } from 'commander';
import {
  type CommonOptions,
  type Context,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { durationValue, endpointValue, integerValue } from '../../cli-common/values.ts';
import type { MemberSetRequest, MemberSetResult } from '../../cluster/operations.ts';
import { DEFAULT_GRPC_PORT, formatEndpoint } from '../../config/endpoint.ts';
import { memberTable } from '../status-text.ts';
import { reserveStop } from '../stop-turn.ts';
import { readLists, readStatus } from './status.ts';

interface SetOptions extends OutputOptions {
  readonly priority?: string;
  readonly address?: string;
}

interface ForceOptions extends OutputOptions {
  readonly force?: boolean;
}

interface CanStopOptions extends CommonOptions {
  readonly reserve?: boolean;
  readonly timeout: string;
}

/** `--priority` accepts the values from minus this number to plus this number. */
const MOST_PRIORITY = 10;

export const registerMember: Register = (program, context, setExitCode) => {
  const member = program
    .command('member')
    .description('list, drain, change and remove members; check a safe stop');

  withOutput(member.command('list').description('list the members as this node knows them')).action(
    async (options: OutputOptions) => {
      const { members, view } = await readLists(context, options);
      print(context, options, { view, members }, memberTable(members));
    },
  );

  withOutput(member.command('remove').description('permanently remove a member from the cluster'))
    .argument('<name>')
    .option('--force', 'even if the cluster loses quorum')
    .action(async (name: string, options: ForceOptions) => {
      context.terminal.err(`removing ${name} …\n`);
      const result = await withAgent(context, options, (agent) =>
        agent.removeMember({ name, force: options.force === true }),
      );
      print(context, options, result, `${result.removed} is no longer a member\n`);
    });

  registerChanges(member, context);
  registerRenumber(member, context);

  withOutput(
    member
      .command('can-stop')
      .description('exit with 0 if the member can safely stop, otherwise with 1'),
  )
    .argument('[name]', 'default: this node')
    .option('--reserve', 'wait for the turn to stop, and keep other members waiting')
    .option('--timeout <duration>', 'with --reserve: stop waiting after this time', '2m')
    .action(async (given: string | undefined, options: CanStopOptions) => {
      const name = given ?? null;
      const timeoutMs = durationValue('--timeout', options.timeout);
      const verdict = await withAgent(context, options, (agent) =>
        options.reserve ? reserveStop(context, agent, { name, timeoutMs }) : agent.canStop(name),
      );
      print(context, options, verdict, `${verdict.ok ? 'yes' : 'no'}: ${verdict.reason}\n`);
      setExitCode(verdict.ok ? 0 : 1);
    });
};

function registerChanges(member: Command, context: Context): void {
  withOutput(
    member
      .command('promote')
      .description('promote a learner, even if the number of voters becomes even'),
  )
    .argument('<name>')
    .action(async (name: string, options: OutputOptions) => {
      const result = await withAgent(context, options, (agent) => agent.promoteMember(name));
      for (const warning of result.warnings) context.terminal.err(`warning: ${warning}\n`);
      const how = result.changed ? 'is a voter now' : 'was a voter already';
      print(context, options, result, `${name} ${how}; voters: ${result.voters}\n`);
    });

  withOutput(member.command('set').description('set a member’s priority or address'))
    .argument('<name>')
    .option(
      '--priority <n>',
      `-${MOST_PRIORITY} to ${MOST_PRIORITY}; higher is preferred as leader (0)`,
    )
    .option('--address <host:port>', 'new advertised address of the member')
    .action(async (name: string, options: SetOptions) => {
      const { priority, address } = options;
      if (priority === undefined && address === undefined) {
        throw new UsageError('nothing to set: use --priority N or --address HOST[:PORT]');
      }
      await change(context, options, {
        name,
        priority:
          priority === undefined
            ? null
            : integerValue('--priority', priority, -MOST_PRIORITY, MOST_PRIORITY),
        address:
          address === undefined
            ? null
            : formatEndpoint(endpointValue('--address', address, DEFAULT_GRPC_PORT)),
      });
    });

  withOutput(
    member.command('drain').description('move a member’s VIPs to others, and keep them away'),
  )
    .argument('<name>')
    .option('--force', 'also take down the VIPs that no other member can serve')
    .action(async (name: string, options: ForceOptions) => {
      await change(context, options, { name, draining: true, force: options.force === true });
    });

  withOutput(member.command('undrain').description('let a drained member hold VIPs again'))
    .argument('<name>')
    .action(async (name: string, options: OutputOptions) => {
      await change(context, options, { name, draining: false });
    });
}

function registerRenumber(member: Command, context: Context): void {
  withOutput(
    member.command('renumber').description('record new member addresses here; needs no leader'),
  )
    .argument('<name=address...>', 'every member whose address changed, as NAME=HOST[:PORT]')
    .action(async (assignments: readonly string[], options: OutputOptions) => {
      const { renumber } = await import('../../prepare/renumber.ts');
      const cluster = await readStatus(context, options);
      const members = await renumber(pathsOf(options), cluster, assignments);
      const lines = members.map(({ name, from, to }) => `${name}: ${from} -> ${to}\n`);
      const isPod = context.environment.watchdogFile !== undefined;
      const restart = isPod ? 'restart this pod' : '`systemctl restart holdfast`';
      const next = `Next: ${restart}, and repeat both steps on every member.\n`;
      print(context, options, { members }, lines.join('') + next);
    });
}

async function change(
  context: Context,
  options: OutputOptions,
  wanted: Pick<MemberSetRequest, 'name'> & Partial<MemberSetRequest>,
): Promise<void> {
  const request = { priority: null, address: null, draining: null, force: false, ...wanted };
  const result = await withAgent(context, options, (agent) => agent.setMember(request));
  const text = result.changed ? `${result.name} updated` : `${result.name} unchanged`;
  print(context, options, result, `${text}\n${keptVipsText(result)}`);
}

/** Names the Service VIPs that stay on a drained member; empty if there are none. */
export function keptVipsText({ name, keptVips = [] }: MemberSetResult): string {
  if (keptVips.length === 0) return '';
  const lines = keptVips.map(({ address, services }) => `  ${address} (${services.join(', ')})\n`);
  return (
    `These VIPs stay on ${name} until another member can serve them:\n${lines.join('')}` +
    `To take them down instead, run \`holdfast member drain ${name} --force\`.\n`
  );
}
