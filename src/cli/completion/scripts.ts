/**
 * Shell completion scripts. Each scans the typed words to find the command, then offers
 * subcommands, options, option values or files.
 */

import { quoted } from '../../base/words.ts';
import type { CommandWords, OptionWords } from './words.ts';

export const scripts = { bash, zsh, fish } as const;
export type Shell = keyof typeof scripts;

type Words = readonly CommandWords[];

function flagsOf({ short, long }: OptionWords): readonly string[] {
  return short === null ? [long] : [short, long];
}

/**
 * Groups the options of all commands by the kind of value that they take. One list serves all
 * commands, because an option's name means the same in each.
 */
function valued(words: Words): {
  readonly choices: ReadonlyMap<string, readonly string[]>;
  readonly paths: readonly string[];
  readonly others: readonly string[];
} {
  const choices = new Map<string, readonly string[]>();
  const paths = new Set<string>();
  const others = new Set<string>();
  for (const option of words.flatMap(({ options }) => options)) {
    for (const flag of flagsOf(option)) {
      if (option.value === 'path') paths.add(flag);
      else if (option.value === 'other') others.add(flag);
      else if (option.value !== 'none') {
        choices.set(flag, [...new Set([...(choices.get(flag) ?? []), ...option.value])]);
      }
    }
  }
  return { choices, paths: [...paths], others: [...others] };
}

/**
 * Shell lines, the same in bash and zsh, that find the command among the typed words and leave it
 * in `$command`, for example `member list`.
 */
function walk(words: Words, given: string): readonly string[] {
  const paths = words.filter(({ path }) => path !== '').map(({ path }) => path);
  const patterns = paths.map((path) => quoted(path.includes(' ') ? path : ` ${path}`));
  return [
    '  local command= word',
    `  for word in ${given}; do`,
    '    case "$command $word" in',
    `      ${patterns.join('|')}) command="\${command:+$command }$word" ;;`,
    '    esac',
    '  done',
  ];
}

function bash(words: Words): string {
  const { choices, paths, others } = valued(words);
  const withPath = words.filter(({ takesPath }) => takesPath).map(({ path }) => quoted(path));
  return [
    '_holdfast() {',
    `  local current="\${COMP_WORDS[COMP_CWORD]}" previous="\${COMP_WORDS[COMP_CWORD-1]}" offered=`,
    ...walk(words, `"\${COMP_WORDS[@]:1:COMP_CWORD-1}"`),
    '  case "$previous" in',
    `    ${paths.join('|')})`,
    '      compopt -o filenames',
    '      mapfile -t COMPREPLY < <(compgen -f -- "$current")',
    '      return ;;',
    `    ${others.join('|')}) return ;;`,
    ...[...choices].map(([flag, values]) => `    ${flag}) offered=${quoted(values.join(' '))} ;;`),
    '    *) case "$command" in',
    ...words.map(({ path, commands, options }) => {
      const all = [...commands.map(({ name }) => name), ...options.map(({ long }) => long)];
      return `      ${quoted(path)}) offered=${quoted(all.join(' '))} ;;`;
    }),
    '    esac ;;',
    '  esac',
    '  mapfile -t COMPREPLY < <(compgen -W "$offered" -- "$current")',
    '  case "$command" in',
    `    ${withPath.join('|')})`,
    '      compopt -o filenames',
    `      mapfile -t -O "\${#COMPREPLY[@]}" COMPREPLY < <(compgen -f -- "$current") ;;`,
    '  esac',
    '}',
    'complete -F _holdfast holdfast',
    '',
  ].join('\n');
}

function zsh(words: Words): string {
  const { choices, paths, others } = valued(words);
  const withPath = words.filter(({ takesPath }) => takesPath).map(({ path }) => quoted(path));
  const item = (name: string, description: string): string =>
    quoted(`${name.replaceAll(':', '\\:')}:${description}`);
  return [
    '#compdef holdfast',
    '_holdfast() {',
    '  local -a offered options',
    ...walk(words, `"\${(@)words[2,CURRENT-1]}"`),
    `  case "\${words[CURRENT-1]}" in`,
    `    ${paths.join('|')}) _files; return ;;`,
    `    ${others.join('|')}) return ;;`,
    ...[...choices].map(
      ([flag, values]) => `    ${flag}) compadd -- ${values.join(' ')}; return ;;`,
    ),
    '  esac',
    '  case "$command" in',
    ...words.map(({ path, commands, options }) => {
      const names = commands.map(({ name, description }) => item(name, description));
      const flags = options.map(({ long, description }) => item(long, description));
      return `    ${quoted(path)}) offered=(${names.join(' ')}) options=(${flags.join(' ')}) ;;`;
    }),
    '  esac',
    "  (( $#offered )) && _describe -t commands 'command' offered",
    "  (( $#options )) && _describe -o -t options 'option' options",
    `  case "$command" in ${withPath.join('|')}) _files ;; esac`,
    '}',
    // zsh can load this script in two ways. If it is autoloaded as the function `_holdfast`, it
    // must complete the command line now. If it is sourced, it only registers that function.
    `if [[ "\${funcstack[1]}" == _holdfast ]]; then`,
    '  _holdfast "$@"',
    'else',
    '  compdef _holdfast holdfast',
    'fi',
    '',
  ].join('\n');
}

function fish(words: Words): string {
  const paths = words.filter(({ path }) => path !== '').map(({ path }) => quoted(path));
  const rule = (path: string, rest: readonly string[]): string =>
    ['complete -c holdfast', '-n', quoted(`__holdfast_at ${quoted(path)}`), ...rest].join(' ');
  const value = ({ value: kind }: OptionWords): readonly string[] => {
    if (kind === 'none') return [];
    if (kind === 'path') return ['-r', '-F'];
    return kind === 'other' ? ['-x'] : ['-x', '-a', quoted(kind.join(' '))];
  };
  return [
    'function __holdfast_at',
    `  set -l known ${paths.join(' ')}`,
    "  set -l command ''",
    '  for word in (commandline -opc)[2..-1]',
    '    set -l longer (string trim -- "$command $word")',
    '    contains -- $longer $known; and set command $longer',
    '  end',
    '  test "$command" = "$argv[1]"',
    'end',
    'complete -c holdfast -f',
    ...words.flatMap(({ path, commands, options, takesPath }) => [
      ...(takesPath ? [rule(path, ['-F'])] : []),
      ...commands.map(({ name, description }) =>
        rule(path, ['-a', name, '-d', quoted(description)]),
      ),
      ...options.map((option) => {
        const short = option.short === null ? [] : ['-s', option.short.slice(1)];
        const flag = ['-l', option.long.slice(2), ...short, ...value(option)];
        return rule(path, [...flag, '-d', quoted(option.description)]);
      }),
    ]),
    '',
  ].join('\n');
}
