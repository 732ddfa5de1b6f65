/** What `status` advises if a real health check and its server disagree on the PROXY header. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer as createHttpServer } from 'node:http';
import { type AddressInfo, createServer, type Server } from 'node:net';
import { test } from 'node:test';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { backendFaults } from '../../../src/cluster/status/backend-warnings.ts';
import type { LocalFacts } from '../../../src/cluster/status/local-facts.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const vip = '10.0.0.100';

/** The remedies for a frontend that has `server` as a degraded backend and as one that is down. */
async function remedies(server: Server, proxyProtocol?: 'v1' | 'v2'): Promise<readonly string[]> {
  await using listening = server.listen(0, '127.0.0.1');
  await once(listening, 'listening');
  const target = { address: '127.0.0.1', port: (listening.address() as AddressInfo).port };
  const declared = {
    name: 'ingress',
    vip,
    port: 80,
    healthCheck: { type: 'http', path: '/' },
    backends: { static: [{ address: '10.0.0.12', port: 30_080 }] },
    ...(proxyProtocol && { proxyProtocol }),
  };
  const { spec } = parseSpecDocument(
    {
      apiVersion: 'holdfast/v1',
      kind: 'Cluster',
      spec: { vips: [{ address: vip }], frontends: [declared] },
    },
    { unsupportedDataPath: () => null },
  );
  const [frontend] = spec.frontends;
  assert.ok(frontend !== undefined);
  const prober = createProber(
    { ...frontend.healthCheck, ...(proxyProtocol && { proxyHeader: proxyProtocol }) },
    { clock: new ManualClock(), readFile: async () => '' },
  );
  const { reason } = await prober(target, new AbortController().signal, 'new connection');
  const backends = ['degraded', 'down'].map((state) => ({ ...target, name: state, state, reason }));
  const local: unknown = { frontends: [{ name: 'ingress', address: vip, port: 80, backends }] };
  const found = backendFaults(local as LocalFacts, spec).map(({ remedy }) => remedy ?? '');
  assert.equal(found.length, 2);
  return found;
}

test('a server that closes without an answer may demand the header', async () => {
  const server = createServer((socket) => socket.once('data', () => socket.end()));
  for (const remedy of await remedies(server))
    assert.match(remedy, /demands a PROXY header, set `proxyProtocol` on the frontend ingress/);
});

test('a server that refuses the request may not expect the header', async () => {
  for (const version of ['v1', 'v2'] as const) {
    for (const remedy of await remedies(createHttpServer(), version))
      assert.match(remedy, new RegExp(`accepts the PROXY header ${version}`));
  }
});

test('a server that has understood the request gets no advice on the header', async () => {
  const server = createHttpServer((_, response) =>
    response.writeHead(500, { connection: 'close' }).end(),
  );
  for (const remedy of await remedies(server)) assert.doesNotMatch(remedy, /PROXY/);
});
