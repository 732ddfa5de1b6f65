/**
 * Computes the nftables transactions that give the IPVS data path's table the wanted elements.
 * Pure.
 *
 * A kernel without preemption runs nothing else on a CPU during a transaction, so a large change is
 * split into several. The table must work after each of them. So the element that marks or refuses
 * a frontend's connections changes in a single transaction. The elements that it depends on are
 * added before that transaction, and those that it no longer needs are deleted after it.
 */
import type { Work } from '../../base/slices.ts';
import { replaceTable } from '../nftables/nft.ts';
import { IPVS_TABLE, type IpvsElements, TABLE_BODY } from './rules.ts';

const ELEMENTS_PER_TRANSACTION = 512;

/**
 * What the kernel's table contains: its elements if they are known, and otherwise one of these:
 * - `missing`: there is no table.
 * - `outdated`: the table has lost rules, and must be replaced.
 * - `unknown`: the elements are unknown, because an earlier agent wrote them or an update failed.
 */
export type Installed = IpvsElements | 'missing' | 'outdated' | 'unknown';

interface Change {
  readonly verb: 'add' | 'delete';
  readonly set: string;
  readonly element: string;
}

/**
 * The nft scripts that turn `before` into `after`, one per transaction. Empty if nothing differs.
 */
export function* ipvsTransactions(before: Installed, after: IpvsElements): Work<string[]> {
  const present: IpvsElements = typeof before === 'string' ? new Map() : before;
  const added = yield* difference('add', after, present);
  const deleted = yield* difference('delete', present, after);
  const singly = (changes: readonly Change[]): Change[][] =>
    changes.filter(({ set }) => !isLookup(set)).map((change) => [change]);
  const lookups = [...deleted, ...added].filter(({ set }) => isLookup(set));
  if (before === 'unknown') {
    const sets = [...after.keys()];
    if (added.length <= ELEMENTS_PER_TRANSACTION) return [flushes(sets) + scriptOf(added)];
    // The change is too large for one transaction, so only the sets that refuse or mark connections
    // are flushed. The other sets may keep stale elements, which do no harm.
    return [...(yield* pack(singly(added))), flushes(sets.filter(isLookup)) + scriptOf(lookups)];
  }
  const frontends = Map.groupBy(lookups, keyOf).values();
  const scripts = yield* pack([...singly(added), ...frontends, ...singly(deleted)]);
  if (typeof before !== 'string') return scripts;
  return [replaceTable('inet', TABLE_BODY, IPVS_TABLE) + (scripts[0] ?? ''), ...scripts.slice(1)];
}

/** Whether the set decides if a frontend's connections are refused or marked for IPVS. */
function isLookup(set: string): boolean {
  return set.startsWith('refused') || isMap(set);
}

function isMap(set: string): boolean {
  return set === 'marks4' || set === 'marks6';
}

function keyOf({ element }: Change): string {
  return element.replace(/ : .*/, '');
}

function* difference(verb: Change['verb'], from: IpvsElements, not: IpvsElements): Work<Change[]> {
  const changes: Change[] = [];
  for (const [set, elements] of from) {
    const others = not.get(set) ?? new Set();
    for (const element of elements.difference(others)) changes.push({ verb, set, element });
    yield;
  }
  return changes;
}

/**
 * Packs the changes into scripts of limited size. Each of `steps` is a group of changes that must
 * be in the same script.
 */
function* pack(steps: readonly (readonly Change[])[]): Work<string[]> {
  const scripts: string[] = [];
  let changes: Change[] = [];
  for (const step of steps) {
    if (changes.length + step.length > ELEMENTS_PER_TRANSACTION) {
      scripts.push(scriptOf(changes));
      changes = [];
      yield;
    }
    changes.push(...step);
  }
  return changes.length === 0 ? scripts : [...scripts, scriptOf(changes)];
}

/**
 * Builds the nft script for these changes. Deletions come first, because a map's value is changed
 * by deleting its key and adding the key again.
 */
function scriptOf(changes: readonly Change[]): string {
  const ordered = ['delete', 'add'].flatMap((verb) => changes.filter((it) => it.verb === verb));
  const commands = Map.groupBy(ordered, (it) => `${it.verb} element inet ${IPVS_TABLE} ${it.set}`);
  const textOf = (change: Change): string =>
    change.verb === 'add' ? change.element : keyOf(change);
  return [...commands]
    .map(([start, all]) => `${start} { ${all.map(textOf).join(', ')} }\n`)
    .join('');
}

function flushes(sets: readonly string[]): string {
  const flush = (set: string): string =>
    `flush ${isMap(set) ? 'map' : 'set'} inet ${IPVS_TABLE} ${set}\n`;
  return sets.map(flush).join('');
}
