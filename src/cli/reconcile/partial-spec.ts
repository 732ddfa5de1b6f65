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
import { fieldsForbiddenBy } from '../../cluster/spec/contradictions.ts';

/** Every mapping is merged field by field, and a list is replaced whole, unless a rule differs. */
interface Rule {
  /** Marks a list whose entries are merged, and identifies them. */
  readonly key?: (entry: Fields) => string;
  /** The values for a new entry that differ from the defaults of the spec document. */
  readonly defaults?: Fields;
  /** Fields that exclude each other. Naming one of them drops the cluster's value of the other. */
  readonly alternatives?: readonly string[];
}

const byName = ({ name }: Fields): string => `${name}`;
const byAddress = ({ address }: Fields): string => canonicalIp(`${address}`) ?? `${address}`;

/** Several peers may share an address if they apply to different hosts. */
function peerKey(peer: Fields): string {
  const scope = [peer.hosts, peer.nodeSelectors].flat().filter(Boolean);
  return `${peer.name ?? [byAddress(peer), ...scope.map((it) => JSON.stringify(it))].join(' ')}`;
}

const rules: Readonly<Record<string, Rule>> = {
  '.vips': { key: byAddress },
  '.frontends': { key: byName },
  '.frontends.backends.static': { key: (it) => `${byAddress(it)}:${it.port}` },
  '.frontends.healthCheck': { alternatives: ['caFile', 'trust'] },
  '.frontends.http.backendTls': { alternatives: ['caFile', 'trust'] },
  '.pools': {
    key: byName,
    // As with `holdfast pool add`.
    defaults: { onQuorumLoss: 'keep' },
    alternatives: ['interface', 'interfaces'],
  },
  '.bgp.peers': { key: peerKey },
};
const ruleAt = (path: string): Rule => rules[path.replace(/\[.*?\](?=\.|$)/g, '')] ?? {};

/** Paths of entries that stay although they are no longer wanted: `.vips[10.0.0.100]`. */
type Kept = ReadonlySet<string>;

/**
 * @param previous a top-level key of it counts only if `wanted` has that key too. So a run without
 *   `pools` leaves the pools alone, while `pools: []` removes those that the last run named.
 */
export function withPartialSpec({ live, previous, wanted }: Versions<Fields>, kept: Kept): Fields {
  const named = Object.fromEntries(Object.keys(wanted).map((key) => [key, previous[key]]));
  return mergedFields({ live, previous: named, wanted }, '', kept);
}

type Versions<T> = Readonly<Record<'live' | 'previous' | 'wanted', T>>;

const fieldsOf = (value: unknown): Fields => (isRecord(value) ? value : {});
const entriesOf = (value: unknown): readonly Fields[] =>
  Array.isArray(value) ? value.filter(isRecord) : [];

/**
 * Undefined removes the value. A value of the wrong type is passed on, so that the validation of
 * the spec names it.
 */
function merged({ live, previous, wanted }: Versions<unknown>, path: string, kept: Kept): unknown {
  if (ruleAt(path).key !== undefined) {
    const entries = wanted ?? [];
    if (!Array.isArray(entries) || !entries.every(isRecord)) return wanted;
    const lists = { live: entriesOf(live), previous: entriesOf(previous), wanted: entries };
    return mergedEntries(lists, path, kept);
  }
  // A mapping that was deleted from the variables loses only the fields that they named, except
  // for `bfd`, whose presence turns BFD on. Null removes a whole mapping, except for those two
  // whose lists may have entries of other origin.
  const wasMapping = isRecord(previous) && !path.endsWith('.bfd');
  const isDeleted =
    wanted === undefined ? wasMapping : wanted === null && /\.(bgp|backends)$/.test(path);
  if (!isRecord(wanted) && !isDeleted) return wanted ?? undefined;
  const mappings = { live: fieldsOf(live), previous: fieldsOf(previous), wanted: fieldsOf(wanted) };
  const result = mergedFields(mappings, path, kept);
  return isDeleted && Object.keys(result).length === 0 ? undefined : result;
}

function mergedFields(versions: Versions<Fields>, path: string, kept: Kept): Fields {
  const { live, previous, wanted } = versions;
  const { defaults = {}, alternatives = [] } = ruleAt(path);
  const result: Record<string, unknown> = { ...live };
  if (alternatives.some((name) => wanted[name] ?? previous[name]))
    for (const name of alternatives) delete result[name];
  // Only a health check has a type. Another type drops the cluster's fields that it forbids.
  if (wanted.type) for (const name of fieldsForbiddenBy(wanted.type)) delete result[name];
  for (const name of Object.keys({ ...previous, ...wanted })) {
    const values = { live: live[name], previous: previous[name], wanted: wanted[name] };
    result[name] = merged(values, `${path}.${name}`, kept) ?? defaults[name];
  }
  // A check's default type is `https` for TCP, but `none` for UDP, which forbids more fields.
  const [check, named] = [result.healthCheck, fieldsOf(wanted.healthCheck)];
  if (result.protocol === 'udp' && isRecord(check) && !named.type) {
    const wasDefault = live.protocol === 'tcp' && check.type === 'https' && !check.port;
    const unchecked = { live: check, previous: {}, wanted: { ...named, type: 'none' } };
    if (!check.type || wasDefault) result.healthCheck = merged(unchecked, '', kept);
  }
  return Object.fromEntries(Object.entries(result).filter(([, value]) => value !== undefined));
}

function mergedEntries(lists: Versions<readonly Fields[]>, path: string, kept: Kept): Fields[] {
  const { live, previous, wanted } = lists;
  const { key = byName, defaults = {} } = ruleAt(path);
  const byKey = (entries: readonly Fields[]): ReadonlyMap<string, Fields> =>
    new Map(entries.map((entry) => [key(entry), entry]));
  const [lives, formers, wanteds] = [byKey(live), byKey(previous), byKey(wanted)];
  const twice = wanted.find((entry) => wanteds.get(key(entry)) !== entry);
  if (twice !== undefined) throw new UsageError(`spec${path} names ${key(twice)} twice`);
  const named = [...wanteds].map(([id, entry]) => {
    const versions = { live: lives.get(id) ?? defaults, previous: formers.get(id) ?? {} };
    return mergedFields({ ...versions, wanted: entry }, `${path}[${id}]`, kept);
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
