/** A large spec is parsed in slices, only its changes are decoded, and its diff is bounded. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { atOnce } from '../../../src/base/slices.ts';
import { specFromProto, specToProto } from '../../../src/cluster/spec/codec.ts';
import { diffingSpecs, MAX_DIFF_LINES, sameSpec } from '../../../src/cluster/spec/diff.ts';
import {
  isLargeDocument,
  parseSpecDocument,
  parsingSpec,
} from '../../../src/cluster/spec/parse.ts';

const options = { unsupportedDataPath: () => null };

function documentOf(lastPort: number): unknown {
  const frontends = Array.from({ length: 512 }, (_, index) => ({
    name: `f${index}`,
    vip: '192.0.2.10',
    port: index === 511 ? lastPort : 10_000 + index,
    backends: { members: { port: 80 } },
  }));
  const spec = { vips: [{ address: '192.0.2.10' }], frontends };
  return { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
}

test('each frontend is parsed in its own step, and errors have their full path', async () => {
  const parse = async (port: number) => atOnce(parsingSpec(documentOf(port), options));
  // Each frontend is parsed, checked and completed in a step of its own.
  assert.equal([...parsingSpec(documentOf(1), options)].length, 3 * 512);
  await assert.rejects(parse(0), /spec\.frontends\[511\]\.port: must/);
  await assert.rejects(parse(10_000), /spec\.frontends\[511\]\.port: repeats/);
});

test('the problems of several frontends are reported together, up to a bound', () => {
  const frontends = Array.from({ length: 512 }, (_, at) => ({
    name: `f${at}`,
    vip: '192.0.2.10',
    port: 0,
    backends: { members: { port: 80 } },
  }));
  const spec = { vips: [{ address: '192.0.2.10' }], frontends };
  assert.throws(
    () => parseSpecDocument({ apiVersion: 'holdfast/v1', kind: 'Cluster', spec }, options),
    /frontends\[0\]\.port: must .*\(and 99 more\)/,
  );
});

test('a diff is bounded, ignores order and finds a single change', () => {
  const { spec } = parseSpecDocument(documentOf(1), options);
  assert.equal(atOnce(diffingSpecs(spec, { ...spec, frontends: [] })).length, MAX_DIFF_LINES + 1);
  assert.ok(sameSpec(spec, { ...spec, frontends: spec.frontends.toReversed() }));
  const next = parseSpecDocument(documentOf(2), options).spec;
  assert.deepEqual(atOnce(diffingSpecs(spec, next)), ['~ frontends[f511].port: 1 → 2']);
});

test('only the frontends that changed are decoded again', () => {
  const decoded = (port: number) =>
    specFromProto(specToProto(parseSpecDocument(documentOf(port), options).spec)).frontends;
  const before = new Set(decoded(1));
  assert.deepEqual(
    decoded(2)
      .filter((each) => !before.has(each))
      .map(({ port }) => port),
    [2],
  );
});

test('each of many VIPs is checked in a step of its own', () => {
  const vips = Array.from({ length: 200 }, (_, at) => ({ address: `192.0.2.${at + 1}` }));
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips, frontends: [] } };
  let checked = 0;
  const vipProblem = (): null => {
    checked++;
    return null;
  };
  assert.ok(isLargeDocument(document));
  const progress = Array.from(parsingSpec(document, { ...options, vipProblem }), () => checked);
  assert.deepEqual(progress.slice(0, 3), [1, 2, 3]);
});
