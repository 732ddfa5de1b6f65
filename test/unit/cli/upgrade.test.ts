/** The findings about an upgrade that was not finished. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { pathToFileURL } from 'node:url';
import type { Member } from '../../../src/cluster/state/state.ts';
import {
  outdatedAgent,
  UPGRADE_WITHIN_MS,
  watchVoterVersions,
} from '../../../src/cluster/status/versions.ts';
import { installedVersion } from '../../../src/config/installed.ts';

test('a program finds the version that was installed after it', () => {
  using prefix = mkdtempDisposableSync(join(tmpdir(), 'holdfast-installed-'));
  const library = join(prefix.path, 'lib/holdfast');
  const program = pathToFileURL(join(library, 'versions/0.9.0-abc/dist/main.js')).href;
  assert.equal(installedVersion('0.9.0', program), null);
  for (const name of ['current', 'versions/0.9.0-abc'])
    mkdirSync(join(library, name), { recursive: true });
  writeFileSync(join(library, 'current/VERSION'), '0.10.0-0123abcd\n');
  assert.equal(installedVersion('0.9.0', program), '0.10.0');
  assert.equal(installedVersion('0.8.0', program), null, 'such an agent runs in a container');
  assert.equal(installedVersion('0.9.0'), null);
});

test('an agent reports that it is older than the installed program', () => {
  for (const installed of [null, '0.1.0', '0.0.9'])
    assert.deepEqual(outdatedAgent('0.1.0', installed), []);
  assert.deepEqual(outdatedAgent('0.9.0', '0.10.0'), [
    { code: 'agent-outdated', message: 'the agent still runs 0.9.0, although 0.10.0 is installed' },
  ]);
});

test('voters are reported once their versions have differed for long', () => {
  const members = (...versions: readonly string[]): Member[] =>
    versions.map((version, at) => {
      const role = at < 3 ? 'voter' : 'speaker';
      return { name: `n${at + 1}`, version, role, joinsAs: role } as Member;
    });
  const mixed = members('0.14.0', '0.14.0', '0.15.0');
  const check = watchVoterVersions();
  assert.deepEqual([check(mixed, 0), check(mixed, UPGRADE_WITHIN_MS - 1)], [[], []]);
  assert.match(
    check(mixed, UPGRADE_WITHIN_MS)[0]?.message ?? '',
    /0.14.0 on n1.*n2, but 0.15.0 on n3/,
  );
  assert.deepEqual(check(members('0.15.0', '0.15.0', '0.15.0', '0.14.0'), UPGRADE_WITHIN_MS), []);
  assert.deepEqual(check(mixed, 2 * UPGRADE_WITHIN_MS), []);
});
