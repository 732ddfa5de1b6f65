/** The recipes show the same commands that `init` and `join` print. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { distributionNamed, distributions } from '../../../src/cluster/distributions.ts';
import { promptLines } from '../../packages/typed.ts';

const api = { host: '10.0.0.100', port: 6443 };

test('the README has the printed steps for kubeadm', () => {
  const typed = promptLines('README.md').map(({ line }) => line);
  const printed = distributionNamed('kubeadm')?.first(api) ?? [];
  assert.match(printed.join('\n'), /ip_forward=1.*\nkubeadm init/);
  assert.ok(typed.join('\n').includes(printed.join('\n')), typed.join('\n'));
});

for (const { name, first, others } of distributions) {
  test(`the recipe for ${name} has the printed steps`, () => {
    const lines = promptLines(`docs/recipes/${name}.md`);
    const typedOn = (host: string): string =>
      lines.flatMap((each) => (each.host === host ? each.line : [])).join('\n');
    assert.ok(typedOn('node1').includes(first(api).join('\n')), typedOn('node1'));
    assert.ok(typedOn('node2').includes(others(api).join('\n')), typedOn('node2'));
  });
}
