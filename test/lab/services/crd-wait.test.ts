/**
 * The manual's wait for the CRDs, with the real kubectl. A new CRD has `conditions: null` until a
 * controller in the API server has looked at it. With a slow etcd, kubectl reads the CRD before
 * that. A real API server cannot be held in that state, so this test uses a stand-in.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../../packaging/bundle.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { must } from '../harness/shell.ts';

const groupVersion = 'apiextensions.k8s.io/v1';
const kind = 'CustomResourceDefinition';
const plural = 'customresourcedefinitions';
const discovery: Readonly<Record<string, object>> = {
  api: { versions: [] },
  apis: { groups: [{ name: 'apiextensions.k8s.io', versions: [{ groupVersion, version: 'v1' }] }] },
  v1: { groupVersion, resources: [{ name: plural, kind, shortNames: ['crd'], verbs: ['get'] }] },
};
const accepted = { type: 'NamesAccepted', status: 'True' };
const stages = [
  null,
  [accepted, { type: 'Established', status: 'False' }],
  [accepted, { type: 'Established', status: 'True' }],
];

/** Each watch of a CRD takes it to its next stage. `reached` has the stage by the CRD's name. */
function apiServer(reached: Map<string, number>): RequestListener {
  return (request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? '', 'http://localhost');
    const last = basename(pathname);
    const name = searchParams.get('fieldSelector')?.replace('metadata.name=', '') ?? last;
    const isWatch = searchParams.has('watch');
    const stage = Math.min((reached.get(name) ?? 0) + (isWatch ? 1 : 0), stages.length - 1);
    const metadata = { name, resourceVersion: `${stage + 1}` };
    const object = { apiVersion: groupVersion, kind, metadata };
    const crd = { ...object, status: { conditions: stages[stage] } };
    const list = { ...object, kind: `${kind}List`, items: [crd] };
    response.setHeader('content-type', 'application/json');
    if (isWatch) {
      reached.set(name, stage);
      response.end(`${JSON.stringify({ type: 'MODIFIED', object: crd })}\n`);
    } else response.end(JSON.stringify(discovery[last] ?? (last === plural ? list : crd)));
  };
}

test('the steps without Helm wait for CRDs that have no conditions yet', async (t) => {
  const reached = new Map<string, number>();
  const server = createServer(apiServer(reached)).listen(0, '127.0.0.1');
  const cache = mkdtempSync(join(tmpdir(), 'holdfast-kubectl-'));
  t.after(() => {
    server.close();
    rmSync(cache, { recursive: true });
  });
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const flags = `--kubeconfig=/dev/null --cache-dir=${cache} --server=http://127.0.0.1:${port}`;
  const guide = readFileSync(join(root, 'docs/guides/helm.md'), 'utf8');
  const waits = guide.match(/^kubectl wait .* crd\/.*/gm) ?? [];
  const kubectl = `kubectl() { ${binary('kubectl')} ${flags} "$@"; }`;
  await must(['bash', '-ec', [kubectl, ...waits].join('\n')]);
  assert.deepEqual(Object.fromEntries(reached), {
    'addresspools.holdfast.io': 2,
    'bgppeers.holdfast.io': 2,
  });
});
