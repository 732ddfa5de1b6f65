/**
 * `holdfast status`: which host holds the VIP, and why. It shows this node's view and never waits
 * for a quorum; with the agent down it reads the kernel and the data directory.
 */

import { statSync } from 'node:fs';
import { sleep } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import {
  type Context,
  type ExitCode,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { headline, statusText, warningsText } from '../status-text.ts';

export interface StatusOptions extends OutputOptions {
  readonly watch?: boolean;
  readonly check?: boolean;
  readonly linearizable?: boolean;
}

const WATCH_INTERVAL_MS = 1000;

/** The error codes for an agent that is down or unresponsive. */
const agentAway: ReadonlySet<string | undefined> = new Set(['agent-down', 'timeout']);

export const registerStatus: Register = (program, context, setExitCode) => {
  withOutput(program.command('status').description('show cluster health and the holders of VIPs'))
    .option('--watch', 'refresh every second')
    .option('--check', 'print one line; exit status 0 if nothing is wrong, else 1')
    .option('--linearizable', 'confirm the result with the quorum')
    .action(async (options: StatusOptions) => {
      if (options.watch === true) return watch(context, options);
      const isHealthy = ({ verdict }: StatusDocument) => verdict === 'healthy';
      setExitCode(show(context, options, await readStatus(context, options, isHealthy)));
    });
};

/** An agent that has run for less than this may still be starting, or waiting for a leader. */
const YOUNG_MS = 5_000;
const AGAIN_MS = 100;

/**
 * This node's status from the agent, or else from the kernel and the disk. An agent that has just
 * started is polled until its status satisfies `enough`.
 */
export async function readStatus(
  context: Context,
  options: StatusOptions,
  enough: (document: StatusDocument) => boolean = knowsCluster,
): Promise<StatusDocument> {
  const { clock } = context;
  const giveUpAt = clock.now() + YOUNG_MS;
  for (;;) {
    const { document, agentRuns } = await readOnce(context, options);
    const isYoung = agentRuns && agentAgeMs(context, options) < YOUNG_MS;
    if (enough(document) || !isYoung || clock.now() >= giveUpAt) return document;
    await sleep(clock, AGAIN_MS);
  }
}

/**
 * Reads the status for commands such as `member list`. Warns if this node does not know the
 * cluster's state, so that the lists may be incomplete.
 */
export async function readLists(context: Context, options: OutputOptions): Promise<StatusDocument> {
  const document = await readStatus(context, options);
  const [why = 'this node has not received the cluster state yet'] = document.warnings;
  if (!knowsCluster(document)) context.terminal.err(`warning: ${why}\n`);
  return document;
}

function knowsCluster({ view, self, members }: StatusDocument): boolean {
  const isRemoved = self.role === null;
  return view.kind !== 'offline' && (isRemoved || members.some(({ id }) => id === self.id));
}

/**
 * How long the agent has run, judged by the age of its socket. Infinite without a socket, so that
 * the agent does not count as starting.
 */
function agentAgeMs({ clock }: Context, options: OutputOptions): number {
  const socket = statSync(pathsOf(options).socket, { throwIfNoEntry: false });
  return socket === undefined ? Number.POSITIVE_INFINITY : clock.wallNow() - socket.mtimeMs;
}

interface Answer {
  readonly document: StatusDocument;
  /** Whether an agent runs on this host, even one that did not answer in time. */
  readonly agentRuns: boolean;
}

async function readOnce(context: Context, options: StatusOptions): Promise<Answer> {
  const linearizable = options.linearizable === true;
  try {
    const ask = (agent: Operations) => agent.status({ linearizable });
    return { document: await withAgent(context, options, ask), agentRuns: true };
  } catch (error) {
    const isBare = error instanceof OperatingError && error.facts.isBare === true;
    const isStopping = errorCode(error) === 'node-stopped';
    if (linearizable || isBare || !(isStopping || agentAway.has(errorCode(error)))) throw error;
    const { readStatusOffline, whyAside } = await import('../offline.ts');
    // An agent that cannot take part in the cluster stops soon after each start. Its reason is on
    // the disk, and tells the operator more than the advice to try again.
    if (isStopping && whyAside(pathsOf(options)) === null) throw error;
    const agentRuns = errorCode(error) !== 'agent-down';
    const isPod = context.environment.watchdogFile !== undefined;
    const document = await readStatusOffline(pathsOf(options), context.clock, agentRuns, isPod);
    return { document, agentRuns };
  }
}

function show(context: Context, options: StatusOptions, document: StatusDocument): ExitCode {
  const now = context.clock.wallNow();
  const text = options.check === true ? `${headline(document, now)}\n` : statusText(document, now);
  print(context, options, document, text);
  // With `--check`, the warnings go to standard error, so that standard output stays one line for
  // scripts.
  const needsAction = document.verdict !== 'healthy' || document.waitingFor != null;
  if (options.check === true && options.output !== 'json' && needsAction) {
    context.terminal.err(warningsText(document));
  }
  return options.check === true && document.verdict !== 'healthy' ? 1 : 0;
}

/** Runs until it is interrupted or its output is closed (`| head`). */
async function watch(context: Context, options: StatusOptions): Promise<void> {
  const clear = context.terminal.isScreen && options.output !== 'json' ? '\x1b[H\x1b[2J' : '';
  for (;;) {
    const { document } = await readOnce(context, options);
    context.terminal.out(clear);
    show(context, options, document);
    if ((await context.terminal.drain?.()) === false) return;
    await sleep(context.clock, WATCH_INTERVAL_MS);
  }
}
