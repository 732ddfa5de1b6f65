/** Reads the input of `holdfast reconcile`, and the command lines of `init` and `join` in it. */
import { Command, CommanderError } from 'commander';
import * as z from 'zod';
import type { Context, Register } from '../../cli-common/context.ts';
import { nameOf, readInput } from '../../cli-common/input.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { mistakeText, parseYaml } from '../../config/yaml.ts';

/** YAML reads a port in a list of arguments as a number. */
export const argumentsSchema = z.array(z.union([z.string(), z.number()]).transform(String));
export const fieldsSchema = z.record(z.string(), z.unknown(), { error: 'must be a mapping' });

/** @throws UsageError, which quotes no value, because a hook's argument may be a credential */
export async function readVariables<T>(
  { terminal }: Context,
  file: string,
  schema: z.ZodType<T>,
): Promise<T> {
  const parsed = parseYaml(await readInput(terminal, file));
  if (!parsed.ok) throw new UsageError(`${nameOf(file)}: ${parsed.mistakes.map(mistakeText)[0]}`);
  const { data, error } = schema.safeParse(parsed.value);
  if (error === undefined) return data;
  const [{ path = [], message = '' } = {}] = error.issues;
  throw new UsageError([nameOf(file), path.join('.'), message].filter(Boolean).join(': '));
}

/** Parses the arguments of a command as that command would, without running it. */
export function optionsOf<T>(context: Context, register: Register, args: readonly string[]): T {
  const program = new Command().exitOverride().configureOutput({ outputError: () => undefined });
  register(program, context, () => undefined);
  const [command = program] = program.commands;
  const refusal = (why: string): UsageError =>
    new UsageError(`in the arguments of \`holdfast ${command.name()}\`: ${why}`);
  try {
    const { operands, unknown } = command.parseOptions([...args]);
    // Only a flag's name is quoted, because any other word may be a secret.
    if (unknown.length > 0) throw refusal(`unknown option ${unknown[0]?.split('=')[0]}`);
    if (operands.length > 0) throw refusal('a value has no option');
    return command.opts() as T;
  } catch (error) {
    throw error instanceof CommanderError ? refusal(error.message.replace(/^error: /, '')) : error;
  }
}
