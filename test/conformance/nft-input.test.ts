/** Scripts reach an nft that opens /dev/stdin, as version 0.9.8 in Debian 11 does. Needs root. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { catchVips, releaseVips } from '../../src/linux/nftables/caught-vips.ts';
import { nft, nftSync } from '../../src/linux/nftables/nft.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
const directory = mkdtempSync(join(tmpdir(), 'holdfast-nft-'));
after(() => rmSync(directory, { recursive: true }));
const wrapper = `#!/bin/sh
case "$*" in *'-f -') exec </dev/stdin ;; esac
exec ${run('which nft').trim()} "$@"
`;
writeFileSync(join(directory, 'nft'), wrapper, { mode: 0o755 });
process.env.PATH = `${directory}:${process.env.PATH}`;

test('scripts are applied', async () => {
  nftSync('add table ip one\n');
  await nft('add table ip two\n');
  await catchVips([{ port: 6443, vips: ['10.77.0.100'] }]);
  assert.match(run('nft list ruleset'), /redirect to :6443/);
  await releaseVips();

  assert.equal(run('nft list tables'), 'table ip one\ntable ip two\n');
});

test('an invalid script and a missing nft are reported', async () => {
  await assert.rejects(nft('nonsense\n'), { code: 'nft-failed', message: /syntax error/ });
  process.env.PATH = '/nowhere';
  await assert.rejects(nft(''), { code: 'nft-missing' });
});
