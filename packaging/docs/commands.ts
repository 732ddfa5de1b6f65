/** The command reference, generated from the CLI's own definitions. */
import type { Command } from 'commander';
import { examplesOf } from '../../src/cli/help.ts';
import { anchorOf, code, table } from './markdown.ts';

export function commandReference(program: Command): string {
  const index = program.commands.map((command) => [
    `[${code(command.name())}](#${anchorOf(nameOf(command))})`,
    command.description(),
  ]);
  const sections = program.commands.flatMap((command) => section(command, '##'));
  return [table(['Command', 'Purpose'], index), ...sections].join('\n\n');
}

function nameOf(command: Command): string {
  return command.parent === null ? command.name() : `${nameOf(command.parent)} ${command.name()}`;
}

function section(command: Command, level: string): readonly string[] {
  const help = command.createHelp();
  const name = nameOf(command);
  const description = command.description();
  const examples = level === '##' ? examplesOf(command.name()) : [];
  const operands = help
    .visibleArguments(command)
    .map((argument) => [code(argument.name()), help.argumentDescription(argument)]);
  const options = command.options
    .filter(({ hidden }) => !hidden)
    .map((option) => [
      code(option.flags),
      help.optionDescription(option) + (option.mandatory ? ' (required)' : ''),
    ]);
  const rows = [...operands, ...options];
  return [
    `${level} ${name}`,
    `${description.charAt(0).toUpperCase()}${description.slice(1)}.`,
    `Usage: ${code(`${name} ${command.usage()}`)}`,
    ...(rows.length === 0 ? [] : [table(['Argument', 'Description'], rows)]),
    ...(examples.length === 0 ? [] : [['```', ...examples, '```'].join('\n')]),
    ...command.commands.flatMap((subcommand) => section(subcommand, `${level}#`)),
  ];
}
