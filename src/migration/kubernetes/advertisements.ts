/**
 * Merges the advertisements of a pool. In MetalLB and Cilium, a pool can have several, and each
 * selects its own Services, nodes and *targets* (interfaces or BGP peers). A Holdfast pool has only
 * one selection of each. A careless merge could therefore announce an address where the old tool
 * did not. Pure.
 */
import { autoInterface, nowhere } from '../../base/interface-selector.ts';
import { formatSelector, type LabelSelector } from '../../cluster/spec/label-selector.ts';
import { interfaceFields } from '../../cluster/spec/pool-interfaces.ts';
import { MAX_POOL_INTERFACES } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { blocker, note, type Remark, refused } from '../source.ts';
import { type Field, kindOf, objectName } from './manifest.ts';

const MAX_PER_POOL = 64;

/** The name of the target that stands for ARP and NDP on every interface. */
const allLinks = 'link';

export interface Advertisement {
  readonly object: Field;
  /** The selectors for Services and, below, for nodes. An empty list selects all. */
  readonly services: readonly LabelSelector[];
  readonly nodes: readonly LabelSelector[];
  /** The interfaces for ARP and NDP; an empty list means all. Absent in a BGP advertisement. */
  readonly interfaces?: readonly string[];
  /** For BGP: each peer's name, with the nodes that connect to it. */
  readonly peers?: ReadonlyMap<string, readonly LabelSelector[]>;
  /**
   * For BGP: the lengths of the announced prefixes, and the communities and local preference as a
   * text that can be compared.
   */
  readonly routes?: { readonly lengths: readonly number[]; readonly attributes: string };
}

/**
 * Chooses the advertisements that can be merged into one without announcing anything that none of
 * them announced before. Every advertisement that is not chosen gets a finding.
 */
export function mergeable<T extends Advertisement>(
  pool: Field,
  all: readonly T[],
  remarks: Remark[],
): readonly T[] {
  const excess = all[MAX_PER_POOL];
  if (excess) throw refused(excess.object, `a pool has at most ${MAX_PER_POOL} advertisements`);
  if (isExact(all)) return all;
  const kept: T[] = [];
  for (const each of all.toSorted(byReach)) {
    if (isExact([...kept, each])) kept.push(each);
    else {
      const why =
        `left out for the pool ${objectName(pool)}: a pool announces all its Services alike, ` +
        'and this differs in its Services, nodes or prefix length; split the pool to keep it';
      remarks.push(blocker(each.object, `${kindOf(each.object)} ${objectName(each.object)}`, why));
    }
  }
  return all.filter((each) => kept.includes(each));
}

/**
 * Joins lists of selectors into one that selects whatever any of them selects. An empty list
 * selects everything.
 */
export function anyOf(lists: readonly (readonly LabelSelector[])[]): LabelSelector[] {
  const byText = new Map(lists.flat().map((selector) => [JSON.stringify(selector), selector]));
  if (byText.has('{}') || lists.some((list) => list.length === 0)) return [];
  return [...byText.values()];
}

/**
 * A text for comparing lists of selectors. It is equal for lists with the same selectors, and empty
 * for a list that selects everything.
 */
export function selectionKey(selectors: readonly LabelSelector[]): string {
  return anyOf([selectors]).map(formatSelector).sort().join(';');
}

/**
 * The interfaces on which the pool is announced. By default, MetalLB and Cilium answer on every
 * interface, so their pools need not lie in a subnet of the nodes.
 */
export function interfacesOf(
  pool: Field,
  advertisements: readonly Advertisement[],
  remarks: Remark[],
): Pick<PoolSpec, 'interface' | 'interfaces'> {
  const what = `${kindOf(pool)} ${objectName(pool)}`;
  if (advertisements.length === 0) {
    remarks.push(note(pool, what, 'nothing here announces it, so it only assigns addresses'));
    return { interface: nowhere };
  }
  const lists = advertisements.flatMap(({ interfaces }) => (interfaces ? [interfaces] : []));
  if (lists.length === 0) return { interface: null };
  if (lists.some((list) => list.length === 0))
    return { interface: advertisements.some(({ peers }) => peers) ? null : autoInterface };
  const names = [...new Set(lists.flat())];
  if (names.length > MAX_POOL_INTERFACES)
    remarks.push(blocker(pool, what, `only its first ${MAX_POOL_INTERFACES} interfaces are used`));
  return interfaceFields(names.slice(0, MAX_POOL_INTERFACES));
}

/** The finding for advertisements that leave some of a pool's Services unannounced. */
export function restrictionFinding(selector: Field): Remark {
  const why =
    'now selects the Services that may use the pool: others get no address from it, ' +
    'instead of one that is not announced';
  return blocker(selector, selector.key, why);
}

/**
 * Sorts the widest advertisements first: those for all Services, then those from all nodes, then
 * those with shorter prefixes.
 */
function byReach(a: Advertisement, b: Advertisement): number {
  const isLimited = (selectors: readonly LabelSelector[]): number =>
    Number(selectionKey(selectors) !== '');
  const bits = ({ routes }: Advertisement): number =>
    routes?.lengths.reduce((sum, length) => sum + length, 0) ?? 0;
  return (
    isLimited(a.services) - isLimited(b.services) ||
    isLimited(a.nodes) - isLimited(b.nodes) ||
    bits(a) - bits(b)
  );
}

/**
 * Whether one merged advertisement would announce exactly what the separate ones do. The merged one
 * announces every combination of their Services, nodes and targets. That is exact only if each such
 * combination is already covered by one of the separate advertisements.
 */
function isExact(advertisements: readonly Advertisement[]): boolean {
  const all = advertisements.map((each) => ({
    services: selectionKey(each.services),
    nodes: selectionKey(each.nodes),
    targets: targetsOf(each),
    routes: each.routes,
  }));
  const routed = all.flatMap(({ services, routes }) => (routes ? [{ services, ...routes }] : []));
  // Routes with different prefix lengths cannot be merged. Nor can routes whose attributes differ
  // between Services, because the merged pool would give all Services the same attributes. A router
  // might then export every route because of a community that only some Services had.
  const differs = routed.some((a) =>
    routed.some(
      (b) =>
        `${a.lengths}` !== `${b.lengths}` ||
        (a.services !== b.services && a.attributes !== b.attributes),
    ),
  );
  if (differs) return false;
  const merged = (keys: readonly string[]): readonly string[] =>
    keys.includes('') ? [''] : [...new Set(keys)];
  const isCovered = (services: string, nodes: string, target: string, reach: string): boolean =>
    all.some(
      (each) =>
        ['', services].includes(each.services) &&
        ['', nodes, reach].includes(each.nodes) &&
        (each.targets.has(target) || (target.startsWith(allLinks) && each.targets.has(allLinks))),
    );
  const targets = [...new Map(all.flatMap((each) => [...each.targets]))];
  return merged(all.map((each) => each.services)).every((services) =>
    merged(all.map((each) => each.nodes)).every((nodes) =>
      targets.every(([target, reach]) => isCovered(services, nodes, target, reach)),
    ),
  );
}

/**
 * The peers or interfaces that an advertisement is sent to. Each maps to the `selectionKey` of the
 * nodes that can reach it, which is empty if all can.
 */
function targetsOf({ interfaces, peers }: Advertisement): ReadonlyMap<string, string> {
  if (peers)
    return new Map([...peers].map(([name, nodes]) => [`peer ${name}`, selectionKey(nodes)]));
  const links = interfaces?.length ? interfaces.map((name) => `${allLinks} ${name}`) : [allLinks];
  return new Map(links.map((link) => [link, '']));
}
