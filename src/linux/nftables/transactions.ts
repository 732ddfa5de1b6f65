/**
 * Computes the nftables transactions that bring a forwarding table to its wanted state. Pure.
 *
 * A kernel without preemption runs nothing else on a CPU during a transaction, and the time grows
 * with the square of the transaction's size. The thread that renews the lease may be waiting for
 * that CPU, so one large transaction could let the lease expire. A large change is therefore split
 * into steps. They are ordered so that the table works after each one: a chain, set or counter is
 * added before the rules that refer to it, and removed after them.
 */

import { sameData } from '../../base/same-data.ts';
import {
  DECLARATIONS,
  type ForwardRules,
  type ForwardTable,
  slotSetOf,
} from './forwarding-rules.ts';
import { removeTable } from './nft.ts';
import { addSet } from './sets.ts';

/** Commands that must be in one transaction. */
type Step = string;

/** The names of the objects that exist in the kernel's table. */
export interface Installed {
  readonly chains: ReadonlySet<string>;
  readonly counters: ReadonlySet<string>;
  readonly sets: ReadonlySet<string>;
}

const NOTHING_INSTALLED: Installed = { chains: new Set(), counters: new Set(), sets: new Set() };

/**
 * The size limit of a transaction's script, enough for about 400 backends. A single step that is
 * larger is not split.
 */
const TRANSACTION_BYTES = 64 * 1_024;
const ELEMENTS_PER_STEP = 512;
/**
 * A flush or a set's deletion counts as this many bytes toward the limit. The command is short, but
 * the kernel visits every rule or element.
 */
const FLUSH_BYTES = 2_048;

/**
 * The scripts that change the rules that this process has installed, `before`, into `after`. Empty
 * if nothing differs.
 */
export function changes(
  before: ForwardRules,
  after: ForwardRules,
  { name }: ForwardTable,
): string[] {
  const table = `inet ${name}`;
  const elements = (verb: 'add' | 'delete', set: string): readonly string[] => {
    const [present, wanted] = [before.sets.get(set) ?? [], after.sets.get(set) ?? []];
    if (verb === 'add') return missing(wanted, new Set(present));
    return missing(present, new Set(wanted));
  };
  const sets = [...new Set([...before.sets.keys(), ...after.sets.keys()])];
  const masquerade = (verb: 'add' | 'delete'): Step[] =>
    sets.filter(isForMasquerade).flatMap((set) => inParts(table, verb, set, elements(verb, set)));
  const lookups = sets
    .filter((set) => !isForMasquerade(set))
    .flatMap((set) => [
      changeElements(table, 'delete', set, elements('delete', set)),
      changeElements(table, 'add', set, elements('add', set)),
    ]);
  for (const [chain, rules] of after.dispatchers) {
    if (!sameData(rules, before.dispatchers.get(chain)))
      lookups.push(fillChain(table, 'flush', chain, rules));
  }
  const changed = [...after.chains].flatMap(([chain, { meaning, turn }]) => {
    const present = before.chains.get(chain);
    return present?.meaning === meaning && present.turn === turn ? [] : [chain];
  });
  const installed = {
    chains: new Set(before.chains.keys()),
    counters: countersOf(before),
    sets: slotSetsOf(before),
  };
  return pack([
    ...masquerade('add'),
    ...additions(table, installed, after, changed),
    lookups.join(''),
    ...removals(table, installed, after),
    ...masquerade('delete'),
  ]);
}

/**
 * The scripts that install `after` when the table is missing or its rules are unknown. If the table
 * exists, its frontends keep working throughout. If its sets or hooks are declared differently from
 * ours, the first transaction fails.
 */
export function replacement(installed: Installed, after: ForwardRules, of: ForwardTable): string[] {
  const table = `inet ${of.name}`;
  const frame = DECLARATIONS + of.frame;
  const fixedChains = [...frame.matchAll(/^ {2}chain (\w+) \{/gm)].map(([, chain = '']) => chain);
  const flushes = fixedChains
    .filter((chain) => installed.chains.has(chain) && !after.dispatchers.has(chain))
    .map((chain) => `flush chain ${table} ${chain}\n`);
  const lookups = [...frame.matchAll(/^ {2}set (\w+) \{/gm)]
    .filter(([, set = '']) => !set.startsWith('backends'))
    .map(([, set = '']) => {
      const elements = [...(after.sets.get(set) ?? [])];
      const flush = installed.chains.size > 0 ? `flush set ${table} ${set}\n` : '';
      return flush + changeElements(table, 'add', set, elements);
    });
  for (const [chain, rules] of after.dispatchers) {
    lookups.push(fillChain(table, installed.chains.has(chain) ? 'flush' : 'add', chain, rules));
  }
  const others = { ...installed, chains: new Set(missing(installed.chains, new Set(fixedChains))) };
  return pack([
    `${flushes.join('')}table ${table} {\n${frame}}\n`,
    ...[...after.sets]
      .filter(([set]) => isForMasquerade(set))
      .flatMap(([set, elements]) => inParts(table, 'add', set, [...elements])),
    ...additions(table, others, after, [...after.chains.keys()]),
    lookups.join(''),
    ...removals(table, others, after),
  ]);
}

/**
 * The scripts that delete the table and build it again. Unless that fits in one transaction, some
 * frontends are not served until the last script has run.
 */
export function recreation(after: ForwardRules, of: ForwardTable): string[] {
  const [first = '', ...rest] = replacement(NOTHING_INSTALLED, after, of);
  return [removeTable('inet', of.name) + first, ...rest];
}

/**
 * Whether a table with these chains is small enough to be deleted within the size limit of one
 * transaction.
 */
export function isSmall(chains: Installed['chains']): boolean {
  return chains.size * FLUSH_BYTES <= TRANSACTION_BYTES;
}

function additions(
  table: string,
  installed: Installed,
  after: ForwardRules,
  chains: readonly string[],
): Step[] {
  const counters = missing(countersOf(after), installed.counters);
  return [
    ...counters.map((counter) => `add counter ${table} ${counter}\n`),
    ...chains.map((chain) => {
      const { rules = [], slots = [] } = after.chains.get(chain) ?? {};
      const filling = fillChain(table, installed.chains.has(chain) ? 'flush' : 'add', chain, rules);
      if (slots.length === 0) return filling;
      const set = slotSetOf(chain);
      const flush = installed.sets.has(set) ? `flush set ${table} ${set}\n` : '';
      // The elements are given in the set's declaration, because with `add element`, nft 0.9.8
      // would swap the bytes of each integer.
      return flush + addSet(table, set, ['integer'], { elements: slots }) + filling;
    }),
  ];
}

function fillChain(
  table: string,
  verb: 'add' | 'flush',
  chain: string,
  rules: readonly string[],
): Step {
  const additions = rules.map((rule) => `add rule ${table} ${chain} ${rule}\n`);
  return `${verb} chain ${table} ${chain}\n${additions.join('')}`;
}

function removals(table: string, installed: Installed, after: ForwardRules): Step[] {
  const chains = missing(installed.chains, after.chains);
  const counters = missing(installed.counters, countersOf(after));
  const slotSets = [...installed.chains].map(slotSetOf).filter((set) => installed.sets.has(set));
  return [
    ...chains.map((chain) => `flush chain ${table} ${chain}\n`),
    ...missing(slotSets, slotSetsOf(after)).map((set) => `delete set ${table} ${set}\n`),
    ...chains.map((chain) => `delete chain ${table} ${chain}\n`),
    ...counters.map((counter) => `delete counter ${table} ${counter}\n`),
  ];
}

function pack(steps: readonly Step[]): string[] {
  const scripts: string[] = [];
  let [script, bytes] = ['', 0];
  for (const step of steps) {
    const size = Math.max(step.length, /^(?:flush|delete set) /.test(step) ? FLUSH_BYTES : 0);
    if (script !== '' && bytes + size > TRANSACTION_BYTES) {
      scripts.push(script);
      [script, bytes] = ['', 0];
    }
    script += step;
    bytes += size;
  }
  return script === '' ? scripts : [...scripts, script];
}

/**
 * Whether the set selects the connections to masquerade. Extra elements in such a set do no harm,
 * but missing ones break connections, so its elements are added first and deleted last.
 */
function isForMasquerade(set: string): boolean {
  return set.startsWith('backends') || set.startsWith('vips');
}

function countersOf({ counters }: ForwardRules): ReadonlySet<string> {
  return new Set([...counters.values()].flatMap((names) => [...names]));
}

function slotSetsOf({ chains }: ForwardRules): ReadonlySet<string> {
  return new Set(
    [...chains].flatMap(([chain, { slots }]) => (slots?.length ? slotSetOf(chain) : [])),
  );
}

function missing(from: Iterable<string>, where: { has(name: string): boolean }): string[] {
  return [...from].filter((name) => !where.has(name));
}

function inParts(
  table: string,
  verb: 'add' | 'delete',
  set: string,
  elements: readonly string[],
): Step[] {
  return Array.from({ length: Math.ceil(elements.length / ELEMENTS_PER_STEP) }, (_, part) => {
    const start = part * ELEMENTS_PER_STEP;
    return changeElements(table, verb, set, elements.slice(start, start + ELEMENTS_PER_STEP));
  });
}

function changeElements(
  table: string,
  verb: 'add' | 'delete',
  set: string,
  elements: readonly string[],
): string {
  if (elements.length === 0) return '';
  return `${verb} element ${table} ${set} { ${elements.join(', ')} }\n`;
}
