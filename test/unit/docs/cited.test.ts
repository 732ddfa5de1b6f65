/** The latest release prints paths of the manual, which must keep working during an upgrade. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { anchorOf } from '../../../packaging/docs/markdown.ts';

const docs = join(import.meta.dirname, '../../../docs');

/** The paths below docs/ that the latest release prints. */
const cited = [
  'guides/helm.md',
  'guides/kube-vip.md',
  'guides/metallb.md',
  'guides/monitoring.md',
  'guides/second-network.md',
  'guides/services.md#replace-another-load-balancer',
  'guides/vips.md',
  'recipes',
  'recipes/k0s.md',
  'recipes/k3s.md',
  'recipes/kubeadm.md',
  'recipes/rke2.md',
  'reference/findings.md',
];

function exists(target: string): boolean {
  const [page = '', anchor] = target.split('#');
  if (!existsSync(join(docs, page))) return false;
  if (anchor === undefined) return true;
  const headings = readFileSync(join(docs, page), 'utf8').match(/(?<=^#+ ).+$/gm) ?? [];
  return headings.map(anchorOf).includes(anchor);
}

test('every page and section that the latest release prints still exists', () => {
  assert.equal(exists('guides/vips.md#no-such-heading'), false);
  const missing = cited.filter((target) => !exists(target));
  assert.deepEqual(missing, []);
});
