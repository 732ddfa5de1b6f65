/**
 * Every spec field has a format version. An older member would silently drop a field that
 * `commandFormat` forgets, and the members' states would diverge.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { parse } from 'yaml';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import type { Command } from '../../../src/cluster/state/command.ts';
import { commandFormat, unreleased } from '../../../src/cluster/state/command-format.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { sampleSpec } from '../../samples/spec.ts';

type Sample = readonly [format: number, spec: object];

function read(path: string): string {
  return readFileSync(new URL(path, import.meta.url), 'utf8');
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

function commandOf(fields: object): Command {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...fields } };
  const { spec } = parseSpecDocument(document, { unsupportedDataPath: () => null });
  return { type: 'set-spec', spec, expectedRevision: null };
}

/** The fields of the released formats, one per line. A release adds its new fields. */
const frozen = read('spec-fields-released.txt').trim().split('\n');
const NEWEST_RELEASED = 13;

/** Each field of the unreleased format, with a spec that uses it and no other such field. */
const samples: Readonly<Record<string, Sample>> = {};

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
  const missing = fields.filter(
    (path) => !frozen.includes(path) && (sampled.get(path) ?? 0) <= NEWEST_RELEASED,
  );
  const advice = `add a sample and a rule with format ${NEWEST_RELEASED + 1} for ${missing}`;
  assert.deepEqual(missing, [], advice);
  assert.deepEqual(new Set(frozen).difference(new Set(fields)), new Set());
  for (const [field, [format, spec]] of Object.entries(samples))
    assert.equal(commandFormat(commandOf(spec)), format, field);
});

test('every spec field survives the log', () => {
  const specs = Object.values(samples).map(([, spec]) => spec);
  const advice = 'add the missing field to proto/state.proto and to cluster/spec/codec.ts';
  for (const command of [sampleSpec(NEWEST_RELEASED, '/files'), ...specs].map(commandOf))
    assert.deepEqual(decodeCommand(encodeCommand(command)), command, advice);
});
