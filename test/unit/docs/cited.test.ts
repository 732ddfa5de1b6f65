/**
 * Released programs and charts print paths of the manual, and stay installed for years. Those paths
 * must keep working. If a page or a section moves, leave a short one that points onward.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { anchorOf } from '../../../packaging/docs/markdown.ts';

const docs = join(import.meta.dirname, '../../../docs');

/** Paths below docs/, by the first release that prints them. Add to this list, and never remove. */
const cited: Readonly<Record<string, readonly string[]>> = {
  '0.2.0': ['vips.md'],
  '0.3.0': ['guides/monitoring.md', 'guides/vips.md'],
  '0.5.0': ['guides/services.md#replace-another-load-balancer'],
  '0.6.0': ['recipes/kubeadm.md', 'recipes/k3s.md', 'recipes/rke2.md', 'recipes/k0s.md'],
  '0.7.0': ['recipes'],
  '0.8.0': ['guides/second-network.md'],
  '0.10.0': ['guides/helm.md', 'guides/metallb.md', 'guides/migration-kubernetes.md'],
};

function exists(target: string): boolean {
  const [page = '', anchor] = target.split('#');
  if (!existsSync(join(docs, page))) return false;
  if (anchor === undefined) return true;
  const headings = readFileSync(join(docs, page), 'utf8').match(/(?<=^#+ ).+$/gm) ?? [];
  return headings.map(anchorOf).includes(anchor);
}

test('every page and section that a release prints still exists', () => {
  assert.equal(exists('guides/vips.md#no-such-heading'), false);
  const missing = Object.entries(cited).flatMap(([version, targets]) =>
    targets.filter((target) => !exists(target)).map((target) => `${version} prints ${target}`),
  );
  assert.deepEqual(missing, []);
});
