/**
 * The state format that each command needs. A member silently drops a field that it does not know,
 * so the leader proposes a command only once every member understands all of its fields.
 */

import { poolFormat } from '../spec/pools.ts';
import type { PoolSpec } from '../spec/spec.ts';
import type { Command } from './command.ts';
import { OLDEST_WRITTEN_FORMAT } from './state.ts';

interface Rule {
  readonly format: number;
  readonly applies: (command: Command) => boolean;
}

type CommandOf<T extends Command['type']> = Extract<Command, { readonly type: T }>;

/**
 * A rule that commands of this type need the state format `format`. If `uses` is given, the rule
 * applies only to the commands for which it returns a truthy value.
 */
function rule<T extends Command['type']>(
  format: number,
  type: T,
  uses: (command: CommandOf<T>) => unknown = () => true,
): Rule {
  const hasType = (command: Command): command is CommandOf<T> => command.type === type;
  return { format, applies: (command) => hasType(command) && Boolean(uses(command)) };
}

/**
 * The rules for pool fields that need `format`. A pool can arrive in the spec or as an AddressPool
 * resource, so both commands get a rule.
 */
function poolRules(format: number): readonly Rule[] {
  const uses = (pool: PoolSpec): boolean => poolFormat(pool) === format;
  return [
    rule(format, 'set-spec', ({ spec }) => spec.pools?.some(uses)),
    rule(format, 'set-resources', ({ pools }) => pools.some(uses)),
  ];
}

/**
 * The rules of the next state format, which is not released yet. Add the rules for new fields here.
 */
export const unreleased: readonly Rule[] = [...poolRules(14)];

/** The rules of the released formats after {@link OLDEST_WRITTEN_FORMAT}. They never change. */
const released: readonly Rule[] = [];

const rules: readonly Rule[] = [...unreleased, ...released];

/** The format with which `command` is labeled. Every member must support at least that format. */
export function commandFormat(command: Command): number {
  const needed = rules.filter(({ applies }) => applies(command)).map(({ format }) => format);
  return Math.max(OLDEST_WRITTEN_FORMAT, ...needed);
}
