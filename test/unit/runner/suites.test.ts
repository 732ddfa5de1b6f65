/** The areas, and the list of `make test`. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { test } from 'node:test';
import { parse } from 'yaml';
import durations from '../../runner/durations.json' with { type: 'json' };
import { estimatedSeconds, expand, type Plan, planOf, shardOf } from '../../runner/plan.ts';
import { areas, CORE_BUDGET_SECONDS, core } from '../../suites.ts';

test('every test file belongs to exactly one area', () => {
  const globs = Object.values(areas).flatMap(({ files = [], covers = [] }) => [
    ...files,
    ...covers,
  ]);
  assert.deepEqual(expand(globs).toSorted(), expand(['**/*']).toSorted());
});

test('the shards of the scheduled workflow run every step once, in about equal times', () => {
  const file = new URL('../../../.github/workflows/test-all.yaml', import.meta.url);
  const matrix = parse(readFileSync(file, 'utf8')).jobs.shard.strategy.matrix;
  assert.deepEqual(matrix.target, ['test-all', 'test-extra']);
  const whole = planOf(Object.values(areas), durations);
  const shards = (matrix.shard as string[]).map((shard) => {
    const [index = 0, count = 0] = shard.split('/').map(Number);
    return shardOf(whole, durations, index, count);
  });
  const stepsOf = ({ gates, background, last, concurrent, exclusive }: Plan): readonly string[] => [
    ...[gates, background, last].flat(),
    ...[...concurrent, ...exclusive].map(({ name }) => name),
  ];
  assert.deepEqual(shards.flatMap(stepsOf).sort(), stepsOf(whole).toSorted());

  const uneven = planOf([{ last: ['a', 'b', 'c'] }], {});
  const lastOf = (index: number): unknown => shardOf(uneven, { a: 5, b: 9, c: 4 }, index, 2).last;
  assert.deepEqual([lastOf(1), lastOf(2)], [['b'], ['a', 'c']]);
});

test('areas run their files in full', () => {
  for (const area of Object.values(areas)) assert.equal(area.only, undefined);
});

test('make test names each of its files, so that no new file joins it', () => {
  assert.deepEqual(expand(core.files ?? []), core.files);
  for (const file of Object.keys(core.only ?? {})) assert.ok(core.files?.includes(file), file);
  assert.throws(() => expand(['lab/renamed']), /no file matches test\/lab\/renamed.test.ts/);
});

test('the recorded durations of make test fit its budget', () => {
  const seconds = estimatedSeconds(planOf([core], durations), durations);
  assert.ok(seconds <= CORE_BUDGET_SECONDS, `${seconds} s: shorten the list in test/suites.ts`);
});

test('a step without a recorded duration fails the estimate', () => {
  const plan = planOf([{ gates: ['new'] }], durations);
  assert.throws(() => estimatedSeconds(plan, durations), /duration of new/);
});

test('make test runs the Kubernetes cluster with no other file alongside', () => {
  const { exclusive } = planOf([core], {});
  assert.ok(exclusive.some(({ path }) => path === 'test/kubernetes/kubeadm.test.ts'));
});

test('the slowest file starts first', () => {
  const { concurrent } = planOf([core], { 'lab/bgp/sessions': 500 });
  assert.equal(concurrent[0]?.name, 'lab/bgp/sessions');
});

test('CONTRIBUTING.md maps every source directory, and names every area', () => {
  const root = new URL('../../../', import.meta.url);
  const guide = readFileSync(new URL('CONTRIBUTING.md', root), 'utf8');
  const section = guide.split('\n## ').find((text) => text.startsWith('Test areas')) ?? '';
  const directories = readdirSync(new URL('src', root)).filter((name) => !name.includes('.'));
  const names = [...directories.map((name) => `src/${name}`), ...Object.keys(areas)];
  assert.deepEqual(
    names.filter((name) => !section.includes(`\`${name}\``)),
    [],
  );
});

test('`make test` sets up nothing from Debian 11, which will leave the mirrors', () => {
  assert.deepEqual(
    core.setup?.filter((group) => ['old-nft', 'vm'].includes(group)),
    [],
  );
});
