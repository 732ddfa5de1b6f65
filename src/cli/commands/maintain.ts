/**
 * `holdfast maintain NAME -- COMMAND…`: takes a host out of service, runs COMMAND, and puts the
 * host back. First the VIP moves away, and the host's API server is drained. COMMAND starts when
 * that server's connections have ended, or after a timeout. The drain is recorded in the replicated
 * state, so if `maintain` is interrupted, `--end` on any host puts the host back.
 */

import { type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import {
  type Context,
  type OutputOptions,
  type Register,
  withAgent,
  withDataDir,
} from '../../cli-common/context.ts';
import { applyEdit, localSpec } from '../../cli-common/spec-change.ts';
import { drainBackend } from '../../cli-common/spec-edit.ts';
import { count } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { durationValue } from '../../cli-common/values.ts';
import type { Operations, Verdict } from '../../cluster/operations.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import { caRemedy } from '../../cluster/status/ca-remedy.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { connectionsTo } from '../rebalance/connections.ts';
import { waitForYes } from '../stop-turn.ts';
import { keptVipsText } from './member.ts';

interface MaintainOptions extends OutputOptions {
  readonly wait: string;
  readonly timeout: string;
  readonly end?: boolean;
}

const POLL_EVERY_MS: Millis = 500;
/** An API server may take minutes to start on a slow host. */
const READY_WITHIN_MS: Millis = 600_000;

export const registerMaintain: Register = (program, context) => {
  withDataDir(
    program
      .command('maintain')
      .description('drain a host, run a command, and return it to service'),
  )
    .argument('<name>', 'the member to work on')
    .argument('[command...]', 'after --: the command to run, on the local host')
    .option('--wait <duration>', 'time to wait for its API server connections to close', '30s')
    .option('--timeout <duration>', 'time to wait while another member is unavailable', '1m')
    .option('--end', 'end an open or interrupted maintenance')
    .action((name: string, command: readonly string[], options: MaintainOptions) => {
      const waitMs = durationValue('--wait', options.wait);
      if (options.end !== true) return maintain(context, options, { name, command, waitMs });
      if (command.length > 0) throw new UsageError('--end runs no command');
      return putBack(context, options, name);
    });
};

interface Work {
  readonly name: string;
  readonly command: readonly string[];
  readonly waitMs: Millis;
}

async function maintain(
  context: Context,
  options: MaintainOptions,
  { name, command, waitMs }: Work,
): Promise<void> {
  const printLine = (text: string): void => context.terminal.err(`${text}\n`);
  await takeTurn(context, options, name);
  await warnOnWitness(context, options);
  printLine(`moving the VIP away from ${name} …`);
  await drainMember(context, options, name, true);
  printLine('draining its API server …');
  await drainServer(context, options, name, true);
  await whileConnected(context, options, name, waitMs);
  const end = `holdfast maintain ${name} --end`;
  const [program, ...args] = command;
  if (program === undefined) {
    printLine(`${name} is out of service; when you are done, run \`${end}\``);
    return;
  }
  const { self } = await statusOf(context, options);
  printLine(`running ${program} ${self.name === name ? '' : `here, on ${self.name} `}…`);
  const { runAttached } = await import('../../linux/process/attached-command.ts');
  const failure = await runAttached(program, args);
  if (failure === null) return putBack(context, options, name);
  throw new OperatingError({
    code: 'maintenance-failed',
    message: `${program} ${failure}, so ${name} stays out of service`,
    hint: `fix the cause, then run \`${end}\``,
  });
}

function statusOf(context: Context, options: MaintainOptions): Promise<StatusDocument> {
  return withAgent(context, options, (agent) => agent.status({ linearizable: true }));
}

async function warnOnWitness(context: Context, options: MaintainOptions): Promise<void> {
  const { self } = await statusOf(context, options);
  if (self.role !== 'witness') return;
  context.terminal.err('warning: a witness neither drains nor checks API servers; use a voter\n');
}

interface Obstacle extends Verdict {
  readonly hint?: string;
}

async function takeTurn(context: Context, options: MaintainOptions, name: string): Promise<void> {
  const timeoutMs = durationValue('--timeout', options.timeout);
  const verdict: Obstacle = await withAgent(context, options, (agent) =>
    waitForYes(context, timeoutMs, async () => {
      const status = await agent.status({ linearizable: true });
      return missingOther(status, name) ?? agent.requestStopTurn({ name });
    }),
  );
  if (!verdict.ok) throw refusal(verdict.reason, verdict.hint ?? 'see `holdfast status`');
}

/**
 * Why `name` cannot be taken out of service now; null if it can. Only one host may be out at a
 * time, so no other member or API server may be down or drained.
 */
function missingOther(status: StatusDocument, name: string): Obstacle | null {
  const { members, frontends } = status;
  if (!members.some((member) => member.name === name)) {
    const names = members.map((member) => member.name).join(', ');
    throw refusal(`there is no member ${name}`, `available: ${names}`);
  }
  if (members.some((member) => member.name === name && member.role === 'speaker')) {
    throw refusal(`${name} is a speaker`, `use \`holdfast member drain ${name}\``);
  }
  const others = withoutSpeakers(members).filter((member) => member.name !== name);
  const missing = others.find(({ reachable }) => reachable === false);
  if (missing !== undefined) {
    return obstacle(
      `${missing.name} does not answer, and ${name} is needed`,
      `start its agent, or run \`holdfast member remove ${missing.name}\` if it will not return`,
    );
  }
  const drained = others.find(({ draining }) => draining);
  if (drained !== undefined) {
    const remedy = `end that first: \`holdfast maintain ${drained.name} --end\``;
    return obstacle(`${drained.name} is out of service`, remedy);
  }
  const names = new Set(others.map((member) => member.name));
  for (const { name: frontend, backends } of frontends) {
    const isServed = backends.some(({ state }) => state === 'up');
    const down = backends.find((each) => names.has(each.name) && each.state !== 'up');
    if (!isServed || down === undefined) continue;
    const why = `the API server of ${down.name} is ${down.state} for ${frontend}`;
    return obstacle(
      `${why}, and that of ${name} is needed`,
      down.state === 'draining'
        ? `end that first: \`holdfast backend undrain ${down.name}\``
        : (caRemedy(down.reason) ?? 'see `holdfast status` for the reason'),
    );
  }
  return null;
}

function obstacle(reason: string, hint: string): Obstacle {
  return { ok: false, reason, hint };
}

function refusal(message: string, hint: string): OperatingError {
  return new OperatingError({ code: 'maintenance-refused', message, hint });
}

async function drainMember(
  context: Context,
  options: MaintainOptions,
  name: string,
  draining: boolean,
): Promise<void> {
  const request = { name, draining, priority: null, address: null, force: false };
  const result = await withAgent(context, options, (agent) => agent.setMember(request));
  if (result.keptVips !== undefined) context.terminal.err(keptVipsText(result));
}

/**
 * Drains or undrains a member's API server. Does nothing if no frontend has that member as a
 * backend.
 */
async function drainServer(
  context: Context,
  options: MaintainOptions,
  backend: string,
  draining: boolean,
): Promise<void> {
  const { frontends } = await statusOf(context, options);
  const isBackend = frontends.some(({ backends }) => backends.some(({ name }) => name === backend));
  if (!isBackend) return;
  const edit = drainBackend({ frontend: null, backend, draining, memberNames: [backend] });
  await applyEdit(context, { ...options, yes: true }, edit);
}

async function whileConnected(
  context: Context,
  options: MaintainOptions,
  name: string,
  waitMs: Millis,
): Promise<void> {
  const until = context.clock.now() + waitMs;
  let reported = -1;
  for (;;) {
    const open = await withAgent(context, options, (agent) => connectionsTo(agent, name));
    const isOver = context.clock.now() >= until;
    if (open !== reported || isOver) {
      const left = isOver && open > 0 ? ' left' : '';
      context.terminal.err(`${count(open, 'connection')} to its API server${left}\n`);
      reported = open;
    }
    if (isOver || open === 0) return;
    await sleep(context.clock, POLL_EVERY_MS);
  }
}

/**
 * Puts the host back into service. Its API server is undrained before the member itself, because
 * the VIP must not return to a host that cannot serve yet.
 */
async function putBack(context: Context, options: MaintainOptions, name: string): Promise<void> {
  const printLine = (text: string): void => context.terminal.err(`${text}\n`);
  await warnOnWitness(context, options);
  printLine(`waiting for the API server of ${name} …`);
  // The maintenance may just have stopped the API server, while its health check still says `up`
  // from before. So first wait for as long as the checks need to notice a failure.
  const settleMs = await withAgent(context, options, detectionMs);
  await sleep(context.clock, settleMs);
  await drainServer(context, options, name, false);
  const verdict = await waitForYes(context, READY_WITHIN_MS, async () => {
    const reason = whyNotBack(await statusOf(context, options), name);
    return { ok: reason === null, reason: reason ?? '' };
  });
  if (!verdict.ok) {
    throw new OperatingError({
      code: 'maintenance-open',
      message: verdict.reason,
      hint: `the member stays drained; fix the cause, then run \`holdfast maintain ${name} --end\``,
    });
  }
  await drainMember(context, options, name, false);
  context.terminal.out(`${name} is back in service\n`);
}

/** The longest that the health checks of the members' backends take to notice a failure. */
async function detectionMs(agent: Operations): Promise<Millis> {
  const spec = await localSpec(agent);
  const times = spec.frontends
    .filter(({ backends }) => backends.members !== null)
    .map(({ healthCheck: { fall, intervalMs, timeoutMs } }) => fall * (intervalMs + timeoutMs));
  return Math.max(0, ...times);
}

function whyNotBack({ members, frontends }: StatusDocument, name: string): string | null {
  if (members.some((member) => member.name === name && member.reachable === false)) {
    return `the agent of ${name} does not answer`;
  }
  const down = frontends
    .flatMap(({ backends }) => backends)
    .find((each) => each.name === name && each.state !== 'up');
  if (down === undefined) return null;
  const why = `the API server of ${name} is ${down.state}: ${down.reason}`;
  // The wait is long, so the remedy is printed with the reason and not only at the end.
  const remedy = caRemedy(down.reason);
  return remedy === null ? why : `${why}; ${remedy}`;
}
