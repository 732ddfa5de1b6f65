/**
 * `holdfast rebalance`: evens out the connections of the API servers. Kubernetes clients keep a
 * connection for days, so an API server that has restarted is left with none. The command closes
 * idle connections to the other API servers, a few per second, so that their clients reconnect.
 * Exits with 0 if connections are now even, and 1 otherwise.
 */
import { OperatingError } from '../../base/errors.ts';
import {
  type Context,
  type ExitCode,
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { localSpec } from '../../cli-common/spec-change.ts';
import { table } from '../../cli-common/table.ts';
import { integerValue } from '../../cli-common/values.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { FrontendSpec } from '../../cluster/spec/spec.ts';
import { Members } from '../rebalance/members.ts';
import { refusalOf } from '../rebalance/refusals.ts';
import { type Spread, spread } from '../rebalance/spread.ts';

interface RebalanceOptions extends OutputOptions {
  readonly frontend?: string;
  readonly rate: string;
  readonly dryRun?: boolean;
}

/**
 * The limit for the number of connections to close per second. A higher rate would flood the API
 * servers with reconnecting clients.
 */
const RATE_MAX = 100;

export const registerRebalance: Register = (program, context, setExitCode) => {
  withOutput(
    program
      .command('rebalance')
      .description('close idle connections to busy backends so that clients reconnect'),
  )
    .option('--frontend <name>', 'frontend name (default: all)')
    .option('--rate <count>', 'maximum connections closed per second', '5')
    .option('--dry-run', 'show the imbalance without closing connections')
    .action(async (options: RebalanceOptions) => {
      const rate = integerValue('--rate', options.rate, 1, RATE_MAX);
      setExitCode(
        await withAgent(context, options, (agent) => rebalance(context, agent, options, rate)),
      );
    });
};

async function rebalance(
  context: Context,
  agent: Operations,
  options: RebalanceOptions,
  rate: number,
): Promise<ExitCode> {
  const { clock, terminal } = context;
  const printLine = (sentence: string): void => terminal.err(`${sentence}\n`);
  const frontends = await chosen(agent, options.frontend ?? null, printLine);
  const status = () => agent.status({ linearizable: false });
  const { self } = await status();
  const members = new Members(agent, self.name, (sentence) => printLine(`warning: ${sentence}`));
  const results: Spread[] = [];
  for (const { name: frontend, scheduler } of frontends) {
    const isWeighted = scheduler !== 'round-robin';
    const plan = { frontend, isWeighted, rate, dryRun: options.dryRun === true };
    results.push(await spread({ clock, members, status, printLine }, plan));
  }
  const isEven = results.every((each) => each.isEven);
  const document = { isEven, unheard: [...members.unresponsive], frontends: results };
  print(context, options, document, results.map(textOf).join('\n'));
  return isEven ? 0 : 1;
}

/** The frontends that can be rebalanced. Prints why the others cannot. */
async function chosen(
  agent: Operations,
  name: string | null,
  printLine: (sentence: string) => void,
): Promise<readonly FrontendSpec[]> {
  const spec = await localSpec(agent);
  const wanted = spec.frontends.filter((frontend) => name === null || frontend.name === name);
  if (wanted.length === 0) {
    const names = spec.frontends.map((frontend) => frontend.name).join(', ');
    throw refusal(
      name === null ? 'there is no frontend' : `there is no frontend ${name}`,
      names === '' ? 'add one with `holdfast frontend add`' : `available: ${names}`,
    );
  }
  const refused = wanted.flatMap((frontend) => {
    const why = refusalOf(frontend);
    return why === null ? [] : [{ frontend, why }];
  });
  const [first] = refused;
  if (first !== undefined && refused.length === wanted.length) {
    throw refusal(
      `${first.frontend.name} cannot be rebalanced: ${first.why.reason}`,
      first.why.remedy,
    );
  }
  for (const { frontend, why } of refused) printLine(`${frontend.name} is skipped: ${why.reason}`);
  return wanted.filter((frontend) => refusalOf(frontend) === null);
}

function refusal(message: string, hint: string): OperatingError {
  return new OperatingError({ code: 'rebalance-refused', message, hint });
}

function textOf({ frontend, isEven, reason, ended, servers }: Spread): string {
  const rows = servers.map(({ server, connections, fair, surplus }) =>
    [server, connections, fair, surplus].map(String),
  );
  const counts = table(['server', 'connections', 'fair share', 'too many'], rows);
  const verdict = isEven ? 'connections are balanced' : `connections are not balanced; ${reason}`;
  return `${counts}${frontend}: ${ended} closed, ${verdict}\n`;
}
