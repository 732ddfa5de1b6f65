/**
 * Every spec field has a format version. An older member would silently drop a field that
 * `commandFormat` forgets, and the members' states would diverge.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { parse } from 'yaml';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { commandFormat, unreleased } from '../../../src/cluster/state/command-format.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';

type Sample = readonly [format: number, spec: object];

function read(path: string): string {
  return readFileSync(new URL(path, import.meta.url), 'utf8');
}

function pool(fields: object): object {
  return { pools: [{ name: 'main', addresses: ['10.0.0.200/29'], ...fields }] };
}

const peer = { address: '10.0.0.1', peerAs: 1, localAs: 2 };

function aggregated(fields: object): object {
  return { ...pool({ announce: 'bgp', ecmp: true, ...fields }), bgp: { peers: [peer] } };
}

/** The paths of all fields in a document. */
function pathsOf(value: unknown, path: string): readonly string[] {
  if (Array.isArray(value)) return value.flatMap((item) => pathsOf(item, `${path}[]`));
  if (typeof value !== 'object' || value === null) return [];
  return Object.entries(value).flatMap(([key, inner]) => [
    `${path}.${key}`,
    ...pathsOf(inner, `${path}.${key}`),
  ]);
}

function isWithin(path: string, field: string): boolean {
  return path === field || path.startsWith(`${field}.`) || path.startsWith(`${field}[`);
}

function formatOf(fields: object): number {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...fields } };
  const { spec } = parseSpecDocument(document, { unsupportedDataPath: () => null });
  return commandFormat({ type: 'set-spec', spec, expectedRevision: null });
}

function fieldsOf(format: number): readonly string[] {
  return read(`spec-fields-format-${format}.txt`).trim().split('\n');
}

/**
 * The fields that each released format has added; format 8 includes the earlier ones. These lists
 * never change. A release adds the list of its own format.
 */
const released = new Map([8, 9, 10, 11, 12].map((format) => [format, fieldsOf(format)]));
const NEWEST_RELEASED = Math.max(...released.keys());

const preference = {
  matchLabels: { edge: 'true' },
  matchExpressions: [{ key: 'rack', operator: 'In', values: ['a'] }],
};

/** Each later field, with a spec that uses it and no other field of its format. */
const samples: Readonly<Record<string, Sample>> = {
  'spec.frontends[].healthCheck.host': [
    9,
    {
      vips: [{ address: '10.0.0.100' }],
      frontends: [{ name: 'web', vip: '10.0.0.100', port: 80, healthCheck: { host: 'shop.test' } }],
    },
  ],
  'spec.bgp.peers[].gracefulRestart': [
    12,
    { bgp: { peers: [{ ...peer, gracefulRestart: true }] } },
  ],
  'spec.pools[].probe': [9, pool({ probe: false })],
  'spec.pools[].gateway': [11, pool({ gateway: ['10.0.0.1'] })],
  'spec.pools[].egress': [11, pool({ egress: false })],
  'spec.pools[].rebalance': [10, pool({ rebalance: false })],
  'spec.pools[].aggregationLength': [10, aggregated({ aggregationLength: 29 })],
  'spec.pools[].aggregationLengthV6': [10, aggregated({ aggregationLengthV6: 120 })],
  'spec.bgp.peers[].nodeSelectors': [
    10,
    { bgp: { peers: [{ ...peer, nodeSelectors: [preference] }] } },
  ],
  'spec.pools[].interface': [10, pool({ interface: 'route:auto' })],
  'spec.vips[].interface': [10, { vips: [{ address: '10.0.0.100', interface: 'route:auto' }] }],
  'spec.vips[].services': [10, { vips: [{ address: '10.0.0.100', services: ['shop/web'] }] }],
  'spec.pools[].interfaces': [10, pool({ interfaces: ['eth0', 'eth1'] })],
  'spec.pools[].spread': [9, pool({ spread: true })],
  'spec.pools[].shared': [9, pool({ shared: 'standby' })],
  'spec.pools[].preferredNodeSelectors': [
    9,
    pool({ preferredNodeSelectors: [{ weight: 1, preference }] }),
  ],
};

test('every version with a date in the changelog has a frozen format', () => {
  const changelog = read('../../../CHANGELOG.md');
  const table = read('../../../docs/reference/compatibility.md');
  const rows = table.matchAll(/^\| ([\d.]+) \| [^|]+ \| (\d+) \| \d+ \|$/gm);
  const formats = new Map([...rows].map(([, version, format]) => [version, Number(format)]));
  const dated = [...changelog.matchAll(/^## (\S+) \(\d{4}-\d\d-\d\d\)$/gm)];
  assert.ok(dated.length > 0);
  for (const { 1: version, index } of dated) {
    const format = formats.get(version);
    assert.ok(format, `add ${version} to the table of versions in compatibility.md`);
    // Without an undated section above it, the sources are that version.
    if (index === changelog.search(/^## /m)) assert.equal(format, FORMAT_VERSION, version);
    const advice = `freeze format ${format} of ${version}; see docs/contributing/releasing.md`;
    assert.ok(format <= NEWEST_RELEASED, advice);
    for (const rule of unreleased) assert.ok(rule.format > format, advice);
  }
});

test('every spec field has a format version', () => {
  // `make docs` fails unless this file describes exactly the fields of the schema.
  const { cluster } = parse(read('../../../packaging/docs/fields.yaml')) as { cluster: object };
  const fields = Object.keys(cluster).filter((path) => path.startsWith('spec.'));
  const sampled = new Map(
    Object.entries(samples).flatMap(([field, [format, spec]]) =>
      pathsOf(spec, 'spec').flatMap((path) => (isWithin(path, field) ? [[path, format]] : [])),
    ),
  );
  const frozen = [...released.values()].flat();
  const missing = fields.filter(
    (path) => !frozen.includes(path) && (sampled.get(path) ?? 0) <= NEWEST_RELEASED,
  );
  const advice = `add a sample and a rule with format ${NEWEST_RELEASED + 1} for ${missing}`;
  assert.deepEqual(missing, [], advice);
  assert.deepEqual(new Set(frozen).difference(new Set(fields)), new Set());
  for (const [format, paths] of released) {
    if (format > 8) for (const path of paths) assert.equal(sampled.get(path), format, path);
  }
});

for (const [field, [format, spec]] of Object.entries(samples)) {
  test(`${field} needs format ${format}, also alongside an older feature`, () => {
    assert.ok(format > 8 && format <= FORMAT_VERSION);
    assert.equal(formatOf(spec), format);
    assert.equal(formatOf({ ...spec, memberRepair: { delay: '10m' } }), format);
  });
}
