/** Resuming `make test-all`. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { commitOf, Journal } from '../../runner/journal.ts';

test('an unfinished run resumes across commits, and says where each step has passed', () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-journal-'));
  const path = join(directory.path, 'cache/journal.json');
  new Journal(path).add('first', { commit: 'aaa', seconds: 3 });
  new Journal(path).add('second', { commit: 'aaa', seconds: 4 });
  new Journal(path).add('third', { commit: 'bbb', seconds: 5 });

  assert.deepEqual([...new Journal(path).passed.keys()], ['first', 'second', 'third']);
  assert.equal(new Journal(path).summary(), 'aaa: 2 passed in 7 s\nbbb: 1 passed in 5 s');
  new Journal(path).clear();
  assert.equal(new Journal(path).passed.size, 0);
});

test('uncommitted changes show in the commit', () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-journal-'));
  const git = (...args: string[]): unknown => execFileSync('git', ['-C', directory.path, ...args]);
  git('init', '-q');
  assert.equal(commitOf(directory.path), 'no commit');
  writeFileSync(join(directory.path, 'main.ts'), 'one');
  git('add', '.');
  git('-c', 'user.name=test', '-c', 'user.email=', 'commit', '--no-gpg-sign', '-qm', 'Add a file');
  assert.match(commitOf(directory.path), /^[\da-f]+$/);
  writeFileSync(join(directory.path, 'main.ts'), 'two');
  assert.match(commitOf(directory.path), /^[\da-f]+-dirty$/);
});
