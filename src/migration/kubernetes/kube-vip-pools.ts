/**
 * Builds pools from the `kubevip` ConfigMap, and further pools for the addresses that Services use
 * outside its ranges.
 */
import { MAX_POOL_RANGES, MAX_POOLS, poolContains } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { blocker, note, type Remark, refused } from '../source.ts';
import { type Field, renderedText, unsupported } from './manifest.ts';
import { overlap, rangeOf, withinLimit } from './services.ts';

/** What all pools of one kube-vip share. */
export type PoolDefaults = Omit<PoolSpec, 'name' | 'addresses' | 'namespaces' | 'autoAssign'>;

export const staticPoolPrefix = 'kube-vip.static-';
const dhcpCidr = '0.0.0.0/32';
const MAX_RANGES = 1_024;

export function poolsOf(configMap: Field, defaults: PoolDefaults, remarks: Remark[]): PoolSpec[] {
  const data = configMap.at('data');
  const pools: PoolSpec[] = [];
  const entries = data.entries.filter(({ text }) => text !== '');
  if (entries.flatMap(({ text }) => text.split(',')).length > MAX_RANGES)
    throw refused(data, `the ConfigMap has more than ${MAX_RANGES} ranges`);
  // If ranges overlap, only the one that is added first is kept. The global pool is sorted first,
  // so that it keeps its ranges.
  const rank = ({ key }: Field): number => Number(!key.endsWith('-global'));
  for (const entry of entries.sort((a, b) => rank(a) - rank(b))) {
    const [, form, scope] = /^(cidr|range)-(.+)$/.exec(entry.key) ?? [];
    if (scope === undefined) remarks.push(...optionFindings(entry, data));
    else if (form === 'range' && data.at(`cidr-${scope}`).isSet)
      remarks.push(note(entry, entry.key, `unused, because cidr-${scope} takes precedence`));
    else {
      const link =
        renderedText(data.at(`interface-${scope}`)) || renderedText(data.at('interface-global'));
      const pool: PoolSpec = {
        ...defaults,
        ...(link && defaults.announce === undefined && { interface: link }),
        name: `kube-vip-${scope}`.slice(0, 63),
        namespaces: scope === 'global' ? [] : [scope],
        autoAssign: true,
        addresses: [],
      };
      if (entry.text === dhcpCidr) pools.push({ ...pool, dhcp: true });
      else addPool(pools, pool, entry, remarks);
    }
    if (pools.length > MAX_POOLS) throw refused(entry, `a spec has at most ${MAX_POOLS} pools`);
  }
  return pools;
}

/**
 * Adds a pool. kube-vip lets ranges overlap, but in the spec an address belongs to only one pool.
 * So a pool with the same ranges and interface as an earlier one is merged into it. Any other range
 * that overlaps an earlier range is left out, with a finding.
 */
function addPool(pools: PoolSpec[], pool: PoolSpec, entry: Field, remarks: Remark[]): void {
  const ranges = withinLimit(
    entry,
    entry.text.split(',').map((text) => rangeOf(entry, text)),
  );
  const twin = pools.find(
    (each) => each.addresses.join() === ranges.join() && each.interface === pool.interface,
  );
  if (twin !== undefined) {
    const namespaces = twin.namespaces.length === 0 ? [] : [...twin.namespaces, ...pool.namespaces];
    pools[pools.indexOf(twin)] = { ...twin, namespaces };
    return;
  }
  const taken = pools.flatMap((each) => each.addresses);
  const addresses: string[] = [];
  for (const range of ranges) {
    const other = [...taken, ...addresses].find((each) => overlap(each, range));
    if (other === undefined) addresses.push(range);
    else remarks.push(blocker(entry, entry.key, `${range} overlaps ${other} and is left out`));
  }
  if (addresses.length > 0) pools.push({ ...pool, addresses });
}

function optionFindings(entry: Field, data: Field): Remark[] {
  const { key, text } = entry;
  const [, scope] = /^interface-(.+)$/.exec(key) ?? [];
  const hasPool =
    scope === 'global' || data.at(`cidr-${scope}`).isSet || data.at(`range-${scope}`).isSet;
  if (hasPool || text === 'false' || text === 'asc') return [];
  if (key === 'search-order') return [note(entry, key, 'new Services get the lowest free address')];
  if (key.startsWith('allow-share-'))
    return [note(entry, key, 'new Services share an address only on request')];
  if (key === 'skip-end-ips-in-cidr')
    return [blocker(entry, key, 'only addresses that end in .0 or .255 are skipped')];
  return [blocker(entry, key, unsupported)];
}

/**
 * Builds pools for the `used` addresses that are in none of `pools`. kube-vip announces any address
 * that a Service requests, but Holdfast announces only those in a pool.
 */
export function staticPools(
  used: readonly string[],
  pools: readonly PoolSpec[],
  defaults: PoolDefaults,
): PoolSpec[] {
  const outside = [...new Set(used)]
    .filter((address) => !pools.some((pool) => poolContains(pool, address)))
    .sort();
  const earlier = pools.filter(({ name }) => name.startsWith(staticPoolPrefix)).length;
  return Array.from({ length: Math.ceil(outside.length / MAX_POOL_RANGES) }, (_, index) => ({
    ...defaults,
    name: `${staticPoolPrefix}${earlier + index + 1}`,
    addresses: outside.slice(index * MAX_POOL_RANGES, (index + 1) * MAX_POOL_RANGES),
    namespaces: [],
    autoAssign: false,
  }));
}

/**
 * Limits the pools to one namespace. This translates `svc_namespace`, with which kube-vip announces
 * no Service of another namespace.
 */
export function limitedTo(namespace: string, pools: readonly PoolSpec[]): PoolSpec[] {
  const own = pools.filter(({ namespaces }) => namespaces.includes(namespace));
  // A namespace's own pools must be used before the global ones. The global pools now name the
  // namespace too, so only the order of the list can express that preference.
  return [...own, ...pools.filter(({ namespaces }) => namespaces.length === 0)].map((pool) => ({
    ...pool,
    namespaces: [namespace],
  }));
}
