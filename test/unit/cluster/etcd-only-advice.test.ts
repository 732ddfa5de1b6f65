/** What `status` advises about a backend that is an etcd-only server of k3s or RKE2. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { backendFaults } from '../../../src/cluster/status/backend-warnings.ts';
import type { LocalFacts } from '../../../src/cluster/status/local-facts.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const vip = '10.0.0.100';

/**
 * The finding about the server n3, from a real probe.
 *
 * @param message of the Status with which n3 answers 503; null if its port is closed
 * @param ports of the cluster's frontends
 */
async function finding(message: string | null, ports: readonly number[]): Promise<string> {
  const server = createServer((_request, response) => {
    response.writeHead(503).end(JSON.stringify({ kind: 'Status', message, code: 503 }));
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const target = { address: '127.0.0.1', port: (server.address() as AddressInfo).port };
  if (message === null) await once(server.close(), 'close');
  const frontends = ports.map((port) => ({
    name: port === 6443 ? 'kube-apiserver' : `port-${port}`,
    vip,
    port,
    healthCheck: { type: 'http', path: '/readyz' },
    backends: { members: { port } },
  }));
  const { spec } = parseSpecDocument(
    { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [{ address: vip }], frontends } },
    { unsupportedDataPath: () => null },
  );
  const [api] = spec.frontends;
  assert.ok(api !== undefined);
  const probe = createProber(api.healthCheck, {
    clock: new ManualClock(),
    readFile: async () => '',
  });
  const { reason } = await probe(target, new AbortController().signal, 'new connection');
  server.close();
  const backends = [
    { ...target, name: 'n1', state: 'up', reason: '200 OK' },
    { ...target, name: 'n3', state: 'down', reason },
  ];
  const local: unknown = { frontends: [{ name: api.name, address: vip, port: 6443, backends }] };
  return backendFaults(local as LocalFacts, spec)
    .map((it) => `${it.message}; ${it.remedy}`)
    .join();
}

test('an etcd-only server of k3s is to be drained, and one that starts is not', async () => {
  const disabled = await finding('apiserver disabled', [6443]);
  assert.match(disabled, /apiserver disabled; run `holdfast backend drain n3`.*etcd-only/);
  assert.doesNotMatch(disabled, /start it/);
  assert.doesNotMatch(await finding('apiserver not ready', [6443]), /drain/);
});

test('only on RKE2, a closed port may be that of an etcd-only server', async () => {
  assert.match(await finding(null, [6443, 9345]), /etcd-only.*`holdfast backend drain n3`/);
  assert.doesNotMatch(await finding(null, [6443]), /drain/);
});
