/** The join token that `init` prints admits voters, each of which gets the CA's key. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { TokenInfo } from '../../../src/cluster/operations.ts';
import { Cluster } from '../harness/cluster.ts';
import { createLab } from '../harness/lab.ts';

for (const [hours, flags] of [
  [2, []],
  [48, ['--token-ttl', '48h']],
] as const) {
  test(`the token of \`${['init', ...flags].join(' ')}\` lasts ${hours} hours`, async () => {
    await using lab = await createLab({ hosts: 1 });
    const n1 = lab.host('n1');
    await Cluster.initialise(lab, n1, flags);
    const { tokens } = (await n1.json(['token', 'list'])) as { readonly tokens: TokenInfo[] };
    const hoursLeft = tokens.map(({ expires }) => (Date.parse(expires) - Date.now()) / 3_600_000);
    assert.deepEqual(hoursLeft.map(Math.ceil), [hours]);
  });
}
