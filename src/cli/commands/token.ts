/** `holdfast token create|list|revoke`: tokens for joining hosts and for `holdfast local`. */
import {
  type CommonOptions,
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { shortTime, table } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { choiceValue, durationValue, integerValue } from '../../cli-common/values.ts';
import type { CreatedToken, Operations } from '../../cluster/operations.ts';

interface CreateOptions extends OutputOptions {
  readonly local?: boolean;
  readonly role?: string;
  readonly ttl?: string;
  readonly uses?: string;
  readonly description: string;
  readonly printJoinCommand?: boolean;
}

/** The limit for `--uses`. It is far above the number of hosts in any cluster. */
const MAX_USES = 10_000;

export const registerToken: Register = (program, context) => {
  const token = program.command('token').description('create, list and revoke tokens');

  withOutput(token.command('create').description('create a join token or a worker token'))
    .option('--role <role>', 'admit only this role: voter, witness or speaker (default: all)')
    .option('--local', 'create a worker token, valid only for `holdfast local`')
    .option(
      '--ttl <duration>',
      'lifetime (default: 2h; 24h for a witness or speaker; 10 years with --local)',
    )
    .option('--uses <n>', 'maximum number of joins (default: unlimited)')
    .option('--description <text>', 'note shown by `token list`', '')
    .option('--print-join-command', 'print only the join command')
    .action(async (options: CreateOptions) => {
      const created = await withAgent(context, options, (agent) => create(agent, options));
      const text =
        options.printJoinCommand === true
          ? `${created.joinCommand}\n`
          : `${created.token}\n\nThe token expires at ${shortTime(created.expires)}. ` +
            `On the new host, run:\n  ${created.joinCommand}\n`;
      print(context, options, created, text);
    });

  withOutput(token.command('list').description('list the tokens, without their secrets')).action(
    async (options: OutputOptions) => {
      const tokens = await withAgent(context, options, (agent) => agent.listTokens());
      const rows = tokens.map((each) => [
        each.id,
        shortTime(each.expires),
        each.usesLeft === null ? 'any' : String(each.usesLeft),
        each.description,
      ]);
      const text = table(['token', 'expires', 'uses left', 'description'], rows);
      print(context, options, { tokens }, text);
    },
  );

  withOutput(token.command('revoke').description('revoke a token immediately'))
    .argument('<id>', 'the token ID: the part before the dot')
    .action(async (given: string, options: CommonOptions) => {
      // If the whole token is given, send only its public ID.
      const id = given.split('.')[0] ?? given;
      await withAgent(context, options, (agent) => agent.revokeToken(id));
      print(context, options, { revoked: id }, `the token ${id} is revoked\n`);
    });
};

async function create(agent: Operations, options: CreateOptions): Promise<CreatedToken> {
  const { local = false, role, ttl, uses, description } = options;
  if (local && uses !== undefined) throw new UsageError('--uses cannot be combined with --local');
  if (local && role !== undefined) throw new UsageError('--role cannot be combined with --local');
  const { defaultTokenTtlMs, generateToken, joinRoles } = await import(
    '../../cluster/state/tokens.ts'
  );
  const joinsAs = role === undefined ? 'join' : choiceValue('--role', role, joinRoles);
  const use = local ? 'local' : joinsAs;
  const request = {
    ttlMs: ttl === undefined ? defaultTokenTtlMs[use] : durationValue('--ttl', ttl),
    uses: uses === undefined ? null : integerValue('--uses', uses, 1, MAX_USES),
    description,
    token: null,
  };
  if (use === 'join') return agent.createToken(request);
  if (local) {
    const { localTokenTtlMs } = await import('../../cluster/requests.ts');
    if (request.ttlMs > localTokenTtlMs.high) throw new UsageError('--ttl is at most ten years');
  }
  const { systemCrypto } = await import('../../pki/crypto.ts');
  return agent.createToken({ ...request, token: generateToken(systemCrypto(), use) });
}
