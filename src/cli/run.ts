/**
 * Runs one command line, loading only the command that it names. Exit status: 0 for success, 1 for
 * failure (with the cause and remedy in one line on standard error), 2 for a usage error.
 */
import { Command, CommanderError } from 'commander';
import { InvariantViolation } from '../base/assert.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { Context, ExitCode, SetExitCode } from '../cli-common/context.ts';
import { UsageError } from '../cli-common/usage.ts';
import { catalog } from './catalog.ts';
import { addHelp, others } from './help.ts';
import { requirePlatform } from './platform.ts';

const DONE = 0;
const FAILED = 1;
const MISUSED = 2;

/**
 * Runs `args` (without the program's own name) and returns the exit status, once the output is
 * flushed; never throws.
 */
export async function run(args: readonly string[], context: Context): Promise<number> {
  const { terminal } = context;
  const exitCode = await runCommand(spelledOut(args), context);
  // `holdfast agent` does not wait for its output to be flushed, because a stalled reader of its
  // log must not keep it from exiting.
  if (args[0] === 'agent') return exitCode;
  try {
    await terminal.drain?.();
    return exitCode;
  } catch (error) {
    terminal.err(`holdfast: ${failureLine(error, context)}\n`);
    return exitCode === DONE ? FAILED : exitCode;
  }
}

/**
 * Turns `--version`, `-v` and `-V`, which users know from tools such as etcdctl and keepalived,
 * into the command `version`.
 */
function spelledOut([first, ...rest]: readonly string[]): readonly string[] {
  if (first === undefined) return [];
  return [['--version', '-v', '-V'].includes(first) ? 'version' : first, ...rest];
}

async function runCommand(args: readonly string[], context: Context): Promise<number> {
  const { terminal } = context;
  let exitCode: ExitCode = DONE;
  const setExitCode: SetExitCode = (code) => {
    exitCode = code;
  };
  try {
    const program = await assemble(args, context, setExitCode);
    await program.parseAsync([...args], { from: 'user' });
    return exitCode;
  } catch (error) {
    if (error instanceof CommanderError && error.exitCode === 0) return DONE;
    // The command line was incomplete, and Commander has already printed the help for it, so no
    // error message is added.
    if (error instanceof CommanderError && error.code === 'commander.help') return MISUSED;
    if (error instanceof CommanderError || error instanceof UsageError) {
      terminal.err(`holdfast: ${usageLine(error)}; see ${helpFor(args)}\n`);
      return MISUSED;
    }
    terminal.err(`holdfast: ${failureLine(error, context)}\n`);
    return FAILED;
  }
}

/** The program with all commands, for the documentation generators. */
export function commandLine(context: Context): Promise<Command> {
  return assemble([], context, () => undefined);
}

/** Builds the program with only the command that `args` name, or with all if they are needed. */
async function assemble(
  args: readonly string[],
  context: Context,
  setExitCode: SetExitCode,
): Promise<Command> {
  const program = new Command('holdfast');
  program
    .description('A virtual IP (VIP) and load balancer for bare-metal Kubernetes.')
    .exitOverride()
    .hook('preAction', (_, command) => requirePlatform(command, context.terminal))
    .configureOutput({
      writeOut: (text) => context.terminal.out(text),
      writeErr: (text) => context.terminal.err(text),
      // Commander's own error output is turned off. `runCommand` prints these errors instead, in
      // the same form as all others.
      outputError: () => undefined,
    })
    .showSuggestionAfterError(true)
    .commandsGroup(others)
    .helpCommand(true)
    .addHelpText('after', '\n`holdfast COMMAND --help` shows its options and examples.');
  const needsAll = args[0] === undefined || args[0] === 'completion';
  const called = needsAll ? undefined : catalog[args[0] ?? ''];
  const loaders = called === undefined ? Object.values(catalog) : [called];
  for (const load of loaders) (await load())(program, context, setExitCode);
  addHelp(program);
  return program;
}

/** Commander's message without its own prefix, suggestion line and full stop. */
function usageLine(error: Error): string {
  return error.message
    .replace(/^error: /, '')
    .replace(/\s*\n\s*/g, ' ')
    .replace(/\.$/, '');
}

function helpFor(args: readonly string[]): string {
  const called = args[0] !== undefined && catalog[args[0]] !== undefined ? ` ${args[0]}` : '';
  return `holdfast${called} --help`;
}

function failureLine(error: unknown, { environment }: Context): string {
  const isPod = environment.watchdogFile !== undefined;
  const hasPodHint = isPod && error instanceof OperatingError && error.podHint !== undefined;
  const text = hasPodHint ? `${error.message}; ${error.podHint}` : describeError(error);
  const line = text.replaceAll(/\s*\n\s*/g, ' ');

  if (error instanceof InvariantViolation) return `this is a bug: ${line}; please report it`;
  return line;
}
