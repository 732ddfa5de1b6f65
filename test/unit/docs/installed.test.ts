/** The pages that messages cite are where an installation puts them. */
import assert from 'node:assert/strict';
import { existsSync, globSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../../packaging/bundle.ts';
import { writeHostFiles } from '../../../packaging/host-files.ts';
import { manualPath } from '../../../src/base/manual.ts';
import { distributions } from '../../../src/cluster/distributions.ts';

function programBelow(prefix: string): string {
  return `file://${prefix}/lib/holdfast/versions/1.0.0-0123abcd/dist/main.js`;
}

test('every cited page is installed', async () => {
  using host = mkdtempDisposableSync(join(tmpdir(), 'holdfast-manual-'));
  await writeHostFiles(host.path);
  const cited = globSync('src/**/*.ts', { cwd: root }).flatMap(
    (file) => readFileSync(join(root, file), 'utf8').match(/(?<=manualPath\(')[^']+/g) ?? [],
  );
  for (const page of [...cited, ...distributions.map(({ name }) => `recipes/${name}.md`)]) {
    assert.ok(existsSync(join(host.path, manualPath(page, programBelow('/usr')))), page);
  }
});

test('the path follows the prefix, and is that of the sources without one', () => {
  const page = 'concepts.md';
  assert.equal(manualPath(page, programBelow('/opt')), `/opt/share/doc/holdfast/docs/${page}`);
  assert.equal(manualPath(page, 'file:///usr/lib/holdfast/dist/main.js'), `docs/${page}`);
});
