/** Health-check credentials: in the spec, on the wire, and when their files change. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type ServerOptions } from 'node:https';
import type { AddressInfo } from 'node:net';
import { type TestContext, test } from 'node:test';
import type { TLSSocket } from 'node:tls';
import { specFromProto, specToProto } from '../../../src/cluster/spec/codec.ts';
import { specBody } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import type { HealthCheck } from '../../../src/lb/ports.ts';
import { certificateFor } from './certificates.ts';
import { ManualClock } from './manual-clock.ts';
import { TCP_CHECK } from './world.ts';

const serving = certificateFor('server', 'IP:127.0.0.1');
const first = certificateFor('first', 'DNS:first');
const second = certificateFor('second', 'DNS:second');
const paths = { caFile: '/ca', certFile: '/cert', keyFile: '/key', tokenFile: '/token' };

async function fixture(
  t: TestContext,
  check: Partial<HealthCheck> = {},
  options: ServerOptions = {},
) {
  const files: Record<string, string> = {
    '/ca': serving.cert,
    '/cert': first.cert,
    '/key': first.key,
    '/token': 'one\n',
  };
  const seen: unknown[] = [];
  const closed: Promise<unknown>[] = [];
  const server = createServer(
    { ...serving, requestCert: true, rejectUnauthorized: false, ...options },
    (request, response) => {
      seen.push(request.headers.authorization);
      response.end();
    },
  );
  server.on('connection', (socket) => closed.push(once(socket, 'close')));
  server.on('secureConnection', (socket: TLSSocket) =>
    seen.push(socket.getPeerCertificate().subject?.CN),
  );
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const clock = new ManualClock();
  const prober = createProber(
    { ...TCP_CHECK, type: 'https', ...paths, ...check },
    { clock, readFile: async (path) => files[path] ?? '' },
  );
  /** Probes after the files are due to be read again; returns what the server received. */
  const probe = async (): Promise<unknown[]> => {
    await clock.advance(5_000);
    const { port } = server.address() as AddressInfo;
    await prober({ address: '127.0.0.1', port }, new AbortController().signal);
    await Promise.all(closed);
    return seen.splice(0);
  };
  return { files, probe };
}

test('credentials are reloaded, and a half-replaced pair keeps the old one', async (t) => {
  const { files, probe } = await fixture(t);
  assert.deepEqual(await probe(), ['first', 'Bearer one']);
  files['/cert'] = second.cert;
  assert.deepEqual(await probe(), ['first', 'Bearer one']);
  Object.assign(files, { '/key': second.key, '/token': 'two' });
  assert.deepEqual(await probe(), ['second', 'Bearer two']);
});

for (const [what, check, options] of [
  ['another CA', {}, second],
  ['another CA and TLS 1.2', {}, { ...second, maxVersion: 'TLSv1.2' }],
  ['another name', { serverName: 'other.example' }, {}],
  ['no verification', { caFile: null }, {}],
] as const) {
  test(`a server with ${what} gets neither certificate nor token`, async (t) => {
    const { probe } = await fixture(t, check, options);
    assert.deepEqual(await probe(), []);
  });
}

function parse(spec: unknown): Spec {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

function specWith(healthCheck: object): Spec {
  const [vip, port] = ['10.0.0.100', 6443];
  const frontend = { name: 'api', vip, port, backends: { members: { port } }, healthCheck };
  return parse({ vips: [{ address: vip }], frontends: [frontend] });
}

test('credentials survive storage and export', () => {
  const spec = specWith(paths);
  assert.partialDeepStrictEqual(spec.frontends[0]?.healthCheck, paths);
  assert.deepEqual(specFromProto(specToProto(spec)), spec);
  assert.deepEqual(parse(specBody(spec)), spec);
});

test('a spec is refused if its credentials are incomplete or unprotected', () => {
  assert.throws(() => specWith({ tokenFile: '/token' }), /verified server/);
  assert.throws(() => specWith({ type: 'http', tokenFile: '/token' }), /tokenFile/);
  assert.throws(() => specWith({ caFile: '/ca', certFile: '/cert' }), /together/);
});
