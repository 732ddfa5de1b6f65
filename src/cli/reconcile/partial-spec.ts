/**
 * Merges a partial spec into the cluster's, as `kubectl apply` does. Pure.
 *
 * There are three inputs: the cluster's spec, the partial spec that is wanted, and the partial spec
 * of the last run. What is wanted is set. What only the last run named is removed. Everything else
 * stays, such as a pool that an operator has added with `holdfast pool add`.
 */
import { canonicalIp } from '../../base/ip.ts';
import { type Fields, isRecord } from '../../base/json.ts';
import { UsageError } from '../../cli-common/usage.ts';

/**
 * How a part of the document is merged. A part without a rule is replaced whole. That includes a
 * `healthCheck`, because the fields that the cluster has for one type are invalid for another.
 */
interface Rule {
  /** Marks a list, and identifies its entries. */
  readonly key?: (entry: Fields) => string;
  /** The rules for the fields of a mapping, or of each entry of a list. */
  readonly fields?: Readonly<Record<string, Rule>>;
  /** The values for a new entry that differ from the defaults of the spec document. */
  readonly defaults?: Fields;
}

const byName = ({ name }: Fields): string => `${name}`;
const byAddress = ({ address }: Fields): string => canonicalIp(`${address}`) ?? `${address}`;

/** Several peers may share an address if they apply to different hosts. */
function peerKey(peer: Fields): string {
  const scope = [peer.hosts, peer.nodeSelectors].flat().filter(Boolean);
  return `${peer.name ?? [byAddress(peer), ...scope.map((it) => JSON.stringify(it))].join(' ')}`;
}

const specRule: Rule = {
  fields: {
    vips: { key: byAddress },
    frontends: {
      key: byName,
      fields: { backends: { fields: { static: { key: (it) => `${byAddress(it)}:${it.port}` } } } },
    },
    // As with `holdfast pool add`.
    pools: { key: byName, defaults: { onQuorumLoss: 'keep' } },
    bgp: { fields: { peers: { key: peerKey } } },
  },
};

/**
 * @param previous a top-level key of it counts only if `wanted` has that key too. So a run without
 *   `pools` leaves the pools alone, while `pools: []` removes those that the last run named.
 * @param kept the paths of the entries that stay although they are no longer wanted, such as
 *   `frontends[kube-apiserver]`
 */
export function withPartialSpec(
  live: Fields,
  previous: Fields,
  wanted: Fields,
  kept: ReadonlySet<string>,
): Fields {
  const named = Object.fromEntries(Object.keys(wanted).map((key) => [key, previous[key]]));
  return mergedFields({ live, previous: named, wanted }, specRule, '', kept);
}

interface Versions<T> {
  readonly live: T;
  readonly previous: T;
  readonly wanted: T;
}

const fieldsOf = (value: unknown): Fields => (isRecord(value) ? value : {});
const entriesOf = (value: unknown): readonly Fields[] =>
  Array.isArray(value) ? value.filter(isRecord) : [];

/**
 * Undefined removes the value. A value of the wrong type is passed on, so that the validation of
 * the spec names it.
 */
function merged(
  { live, previous, wanted }: Versions<unknown>,
  rule: Rule | undefined,
  path: string,
  kept: ReadonlySet<string>,
): unknown {
  if (rule === undefined) return wanted ?? undefined;
  if (rule.key !== undefined) {
    const entries = wanted ?? [];
    if (!Array.isArray(entries) || !entries.every(isRecord)) return wanted;
    const lists = { live: entriesOf(live), previous: entriesOf(previous), wanted: entries };
    return mergedEntries(lists, { ...rule, key: rule.key }, path, kept);
  }
  if (!isRecord(wanted ?? {})) return wanted;
  const mappings = { live: fieldsOf(live), previous: fieldsOf(previous), wanted: fieldsOf(wanted) };
  return mergedFields(mappings, rule, path, kept);
}

function mergedFields(
  { live, previous, wanted }: Versions<Fields>,
  { fields = {}, defaults = {} }: Rule,
  path: string,
  kept: ReadonlySet<string>,
): Fields {
  const changed = Object.keys({ ...previous, ...wanted }).map((name) => {
    const values = { live: live[name], previous: previous[name], wanted: wanted[name] };
    const rule = Object.hasOwn(fields, name) ? fields[name] : undefined;
    const value = merged(values, rule, path === '' ? name : `${path}.${name}`, kept);
    return [name, value ?? defaults[name]] as const;
  });
  const all = Object.entries({ ...live, ...Object.fromEntries(changed) });
  return Object.fromEntries(all.filter(([, value]) => value !== undefined));
}

function mergedEntries(
  { live, previous, wanted }: Versions<readonly Fields[]>,
  rule: Rule & Required<Pick<Rule, 'key'>>,
  path: string,
  kept: ReadonlySet<string>,
): Fields[] {
  const { key, defaults = {} } = rule;
  const byKey = (entries: readonly Fields[]): ReadonlyMap<string, Fields> =>
    new Map(entries.map((entry) => [key(entry), entry]));
  const [lives, formers, wanteds] = [byKey(live), byKey(previous), byKey(wanted)];
  const twice = wanted.find((entry) => wanteds.get(key(entry)) !== entry);
  if (twice !== undefined) throw new UsageError(`spec.${path} names ${key(twice)} twice`);
  const named = [...wanteds].map(([id, entry]) => {
    const versions = { live: lives.get(id) ?? defaults, previous: formers.get(id) ?? {} };
    return mergedFields({ ...versions, wanted: entry }, rule, `${path}[${id}]`, kept);
  });
  // The order of backup backends matters. So the wanted entries share out the places that they have
  // in the cluster's list, in their own order, and the other entries keep theirs.
  const placed = live.flatMap((entry): Fields[] => {
    const id = key(entry);
    if (wanteds.has(id)) return named.splice(0, 1);
    return formers.has(id) && !kept.has(`${path}[${id}]`) ? [] : [entry];
  });
  return [...placed, ...named];
}
