/**
 * The context and options that all commands share. A command registers itself with its flags, and
 * loads what it needs only when it runs: `--help` must be quick.
 */
import { type Command, Option } from 'commander';
import type { Clock, Millis } from '../base/clock.ts';
import type { Operations } from '../cluster/operations.ts';
import type { Environment } from '../config/env.ts';
import { type Paths, pathsFor } from '../config/paths.ts';
import type { Terminal } from './terminal.ts';

/** A connection to the agent of this host. */
export interface AgentConnection extends Operations {
  close(): void;
}

export interface Context {
  readonly terminal: Terminal;
  readonly environment: Environment;
  readonly clock: Clock;
  /** @param patienceMs the timeout for the agent's local status, which needs no quorum */
  readonly connect: (paths: Paths, clock: Clock, patienceMs?: Millis) => Promise<AgentConnection>;
  /** This host's addresses, each as `ADDRESS/PREFIX-LENGTH`. */
  readonly hostAddresses: () => Promise<readonly string[]>;
}

/** The exit status of a command that did not throw. */
export type ExitCode = 0 | 1;

/**
 * The function that each command's file exports. It adds the command to `program`. An action exits
 * with 0 unless it throws, or calls `setExitCode`.
 */
export type Register = (program: Command, context: Context, setExitCode: SetExitCode) => void;

export type SetExitCode = (code: ExitCode) => void;

export interface CommonOptions {
  readonly dataDir?: string;
}

export interface OutputOptions extends CommonOptions {
  readonly output?: 'json' | 'yaml';
}

/** Adds `--data-dir`. */
export function withDataDir(command: Command): Command {
  return command.option(
    '--data-dir <dir>',
    'node directory (default: /var/lib/holdfast and /etc/holdfast)',
  );
}

/** Adds `--data-dir` and `-o json`. */
export function withOutput(command: Command, formats: readonly string[] = ['json']): Command {
  return withDataDir(command).addOption(
    new Option('-o, --output <format>', 'output format').choices([...formats]),
  );
}

export function pathsOf(options: CommonOptions): Paths {
  return pathsFor(options.dataDir ?? null);
}

/** ` --data-dir DIR` if one was given, for suggested commands. */
export function dataDirSuffix(paths: Paths): string {
  return paths.given === null ? '' : ` --data-dir ${paths.dataDir}`;
}

/** The timeout for the agent's status. It is long enough to tell a busy agent from a hung one. */
const STATUS_WITHIN_MS = 3_000;
const BUSY_STATUS_WITHIN_MS = 30_000;

/** Runs `ask` with a connection to the local agent, and always closes it. */
export async function withAgent<T>(
  context: Context,
  options: CommonOptions,
  ask: (agent: Operations) => Promise<T>,
  statusWithinMs: Millis = STATUS_WITHIN_MS,
): Promise<T> {
  const agent = await context.connect(pathsOf(options), context.clock, statusWithinMs);
  try {
    return await ask(agent);
  } finally {
    agent.close();
  }
}

/**
 * For the commands that a package or a playbook runs. A host can be very busy during an upgrade,
 * and no operator is there to try again, so these wait longer for the agent's status.
 */
export function withBusyAgent<T>(
  context: Context,
  options: CommonOptions,
  ask: (agent: Operations) => Promise<T>,
): Promise<T> {
  return withAgent(context, options, ask, BUSY_STATUS_WITHIN_MS);
}

export function printJson(terminal: Terminal, value: unknown): void {
  terminal.out(`${JSON.stringify(value, null, 2)}\n`);
}

/** Prints `value` as JSON if requested, else `text`. */
export function print(
  context: Context,
  options: OutputOptions,
  value: unknown,
  text: string,
): void {
  if (options.output === 'json') printJson(context.terminal, value);
  else context.terminal.out(text);
}

/** What the code that prepares this host needs. It prints its progress to standard error. */
export function depsOf(
  { clock, terminal }: Context,
  options: CommonOptions,
): { paths: Paths; clock: Clock; printLine: (line: string) => void } {
  return { paths: pathsOf(options), clock, printLine: (line) => terminal.err(`${line}\n`) };
}
