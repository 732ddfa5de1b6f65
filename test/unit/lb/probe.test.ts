/** The result and reason of one probe against one server. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import * as http from 'node:http';
import * as https from 'node:https';
import * as net from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, suite, test } from 'node:test';
import type { TLSSocket } from 'node:tls';
import fc from 'fast-check';
import { systemClock } from '../../../src/base/clock.ts';
import type { ProbeResult } from '../../../src/lb/health/health.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import type { HealthCheck } from '../../../src/lb/ports.ts';
import { patienceMs } from '../../lab/harness/clock.ts';
import { pauseProcess } from '../pause.ts';
import { certificateFor } from './certificates.ts';
import { ManualClock } from './manual-clock.ts';
import { readableReplies, serveScript, unreadableReplies } from './script-replies.ts';
import { closedPort, TCP_CHECK } from './world.ts';

const directory = mkdtempSync(join(tmpdir(), 'holdfast-probe-'));
const keyFile = join(directory, 'key.pem');
const certFile = join(directory, 'cert.pem');
execFileSync(
  'openssl',
  [
    ...['req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes'],
    ...['-keyout', keyFile, '-out', certFile, '-days', '2', '-subj', '/CN=probe test'],
    ...['-addext', 'subjectAltName=IP:127.0.0.1'],
  ],
  { stdio: 'ignore' },
);
const certificate = { key: readFileSync(keyFile), cert: readFileSync(certFile) };
after(() => rmSync(directory, { recursive: true }));

function probe(
  port: number,
  check: Partial<HealthCheck>,
  signal = new AbortController().signal,
): Promise<ProbeResult> {
  const prober = createProber(
    { ...TCP_CHECK, timeoutMs: 30_000, ...check },
    { clock: systemClock(), readFile: (path) => readFile(path, 'utf8') },
  );
  return prober({ address: '127.0.0.1', port }, signal);
}

/** Probes `server` and closes it. */
async function probing(server: net.Server, check: Partial<HealthCheck>): Promise<ProbeResult> {
  const sockets = new Set<net.Socket>();
  server.on('connection', (socket: net.Socket) => sockets.add(socket));
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  try {
    return await probe((server.address() as net.AddressInfo).port, check);
  } finally {
    server.close();
    for (const socket of sockets) socket.destroy();
  }
}

function answering(status: number, seen: (request: http.IncomingMessage) => void = () => {}) {
  return (request: http.IncomingMessage, response: http.ServerResponse): void => {
    seen(request);
    response.writeHead(status).end('x');
  };
}

suite('a TCP probe', () => {
  test('succeeds on connecting', async () => {
    const result = await probing(net.createServer(), { type: 'tcp' });

    assert.deepEqual(result, { acceptsTcp: true, healthy: true, reason: 'connects' });
  });

  test('reports a refused connection', async () => {
    const result = await probe(await closedPort(), { type: 'tcp' });

    assert.deepEqual(result, {
      acceptsTcp: false,
      healthy: false,
      refused: true,
      reason: 'connect refused',
    });
  });

  test('ends when it is aborted', async () => {
    const giveUp = new AbortController();
    const result = probe(await closedPort(), { type: 'tcp' }, giveUp.signal);
    giveUp.abort();

    assert.equal((await result).reason, 'cancelled');
  });
});

suite('an HTTP probe', () => {
  const table = [
    { status: 200, healthy: true, reason: '200 OK' },
    { status: 204, healthy: false, reason: '204 No Content, not 200' },
    { status: 401, healthy: true, reason: 'up, anonymous refused' },
    { status: 403, healthy: true, reason: 'up, anonymous refused' },
    { status: 404, healthy: false, reason: '404 Not Found' },
    { status: 500, healthy: false, reason: '500 Internal Server Error' },
  ];
  for (const { status, healthy, reason } of table) {
    test(`treats ${status} as ${healthy ? 'up' : 'down'}`, async () => {
      const result = await probing(http.createServer(answering(status)), { type: 'http' });

      const refusal = [401, 403].includes(status) && { unauthorized: true };
      assert.deepEqual(result, { acceptsTcp: true, healthy, reason, ...refusal });
    });
  }

  test('expects the configured status', async () => {
    const result = await probing(http.createServer(answering(404)), {
      type: 'http',
      expectStatus: 404,
    });

    assert.equal(result.healthy, true);
  });

  test('sends the path, the query and its own User-Agent', async () => {
    const seen: (string | undefined)[] = [];
    const server = http.createServer(
      answering(200, ({ url, headers }) => seen.push(url, headers['user-agent'])),
    );
    await probing(server, { type: 'http', path: '/readyz?exclude=etcd' });

    assert.deepEqual(seen, ['/readyz?exclude=etcd', 'holdfast-probe']);
  });

  test('distinguishes a response timeout from a connect timeout', async () => {
    const result = await probing(net.createServer(), { type: 'http', timeoutMs: 50 });
    const { late, ...seen } = result;

    assert.deepEqual(seen, {
      acceptsTcp: true,
      healthy: false,
      reason: 'connected, but no answer within 50 ms',
    });
    assert.equal(await late?.came, true, 'the end of the connection is an answer');
    assert.equal(late?.wasOk(), false);
  });

  test('waits 30 s for a late response', async () => {
    const clock = new ManualClock();
    const prober = createProber(
      { ...TCP_CHECK, type: 'http' },
      {
        clock,
        readFile: () => Promise.reject(new Error('no such file')),
      },
    );
    for (const answers of [true, false]) {
      const server = http.createServer((_, response) => {
        if (answers) void late.then(() => response.end());
      });
      server.listen(0, '127.0.0.1');
      await once(server, 'listening');
      const { port } = server.address() as net.AddressInfo;
      const { promise: late, resolve: answer } = Promise.withResolvers<void>();
      const asked = once(server, 'request');
      const probing = prober({ address: '127.0.0.1', port }, new AbortController().signal);
      await asked;
      await clock.advance(501);
      const result = await probing;
      answer();
      if (!answers) await clock.advance(30_001);

      assert.equal(result.acceptsTcp, true);
      assert.equal(await result.late?.came, answers);
      assert.equal(result.late?.wasOk(), answers);
      server.close();
      server.closeAllConnections();
    }
  });

  test('does not blame the server for a pause of this process', async () => {
    const server = http.createServer((_, response) => {
      response.end('x');
      pauseProcess(900);
    });
    // Client and server are one process: it must get so far before the time is over.
    const result = await probing(server, { type: 'http', timeoutMs: 800 });

    assert.equal(result.reason, '200 OK');
  });

  test('reports a closed connection', async () => {
    const result = await probing(
      net.createServer((socket) => socket.destroy()),
      { type: 'http' },
    );

    assert.equal(result.acceptsTcp, true);
    assert.equal(result.reason, 'connected, but closed without an answer');
  });

  test('reports a response that is not HTTP', async () => {
    const result = await probing(
      net.createServer((socket) => socket.end('SSH-2.0-OpenSSH\r\n')),
      { type: 'http' },
    );

    assert.equal(result.reason, 'connected, but the response is not HTTP');
  });

  test('does not read an endless body', async () => {
    let closed = Promise.resolve<unknown>(null);
    const server = http.createServer((_, response) => {
      closed = once(response, 'close');
      const pour = (): void => {
        while (!response.destroyed && response.write('x'.repeat(16 * 1024)));
      };
      response.on('drain', pour);
      pour();
    });
    const result = await probing(server, { type: 'http' });

    assert.equal(result.healthy, true);
    await closed;
  });

  test('reports an invalid path, and still checks TCP', async () => {
    const result = await probing(net.createServer(), { type: 'http', path: '/a b' });

    assert.equal(result.acceptsTcp, true);
    assert.match(result.reason, /^cannot probe: /);
  });
});

suite('an HTTPS probe', () => {
  test('accepts a server that supports only an expensive key exchange', async () => {
    const server = https.createServer({ ...certificate, ecdhCurve: 'secp384r1' }, answering(200));
    const result = await probing(server, { type: 'https' });

    assert.deepEqual(result, { acceptsTcp: true, healthy: true, reason: '200 OK' });
  });

  test('verifies nothing without a caFile', async () => {
    const server = https.createServer(certificate, answering(200));
    const result = await probing(server, { type: 'https' });

    assert.deepEqual(result, { acceptsTcp: true, healthy: true, reason: '200 OK' });
  });

  test('accepts a certificate that the caFile vouches for', async () => {
    const server = https.createServer(certificate, answering(200));
    const result = await probing(server, { type: 'https', caFile: certFile });

    assert.equal(result.reason, '200 OK');
  });

  test('refuses a certificate that the caFile does not vouch for', async () => {
    const otherCert = join(directory, 'other.pem');
    execFileSync(
      'openssl',
      ['req', '-x509', '-key', keyFile, '-out', otherCert, '-days', '2', '-subj', '/CN=other'],
      { stdio: 'ignore' },
    );
    const server = https.createServer(certificate, answering(200));
    const result = await probing(server, { type: 'https', caFile: otherCert });

    assert.equal(result.acceptsTcp, true);
    assert.equal(result.healthy, false);
    assert.match(result.reason, /^connected, but: .*certificate/);
  });

  test('sends the configured server name, and verifies it', async () => {
    const named = certificateFor('api', 'DNS:api.example');
    const { cert, key, certFile: caFile } = named;
    const names: unknown[] = [];
    const ask = async (serverName: string | null): Promise<ProbeResult> => {
      const server = https.createServer(
        { cert, key },
        answering(200, ({ socket }) => names.push((socket as TLSSocket).servername)),
      );
      return await probing(server, { type: 'https', caFile, serverName });
    };

    assert.equal((await ask('api.example')).reason, '200 OK');
    assert.deepEqual(names, ['api.example']);
    assert.match((await ask('other.example')).reason, /^connected, but: .*altnames/);
    assert.match((await ask(null)).reason, /^connected, but: .*altnames/);
  });

  test('can verify against only the system trust store', async () => {
    const server = https.createServer(certificate, answering(200));
    const result = await probing(server, { type: 'https', systemTrust: true });

    assert.equal(result.acceptsTcp, true);
    assert.match(result.reason, /^connected, but: .*self-signed/);
  });

  test('reports an unreadable caFile, and still checks TCP', async () => {
    const server = https.createServer(certificate, answering(200));
    const result = await probing(server, { type: 'https', caFile: join(directory, 'none.pem') });

    assert.equal(result.acceptsTcp, true);
    assert.match(result.reason, /^cannot probe: ENOENT/);
  });

  test('reports a server without TLS', async () => {
    const result = await probing(http.createServer(answering(200)), { type: 'https' });

    assert.equal(result.reason, 'connected, but the response is not TLS');
  });
});

test('type none sends no probe', async () => {
  const result = await probe(await closedPort(), { type: 'none' });

  assert.deepEqual(result, { acceptsTcp: true, healthy: true, reason: 'not checked' });
});

suite('periodic probes', () => {
  /** Counts the connections that this many keep-alive probes open. */
  async function connections(server: http.Server, probes: number): Promise<number> {
    let opened = 0;
    server.on('connection', () => opened++);
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    const prober = createProber(
      { ...TCP_CHECK, type: 'http', path: '/readyz' },
      { clock: systemClock(), readFile: (path) => readFile(path, 'utf8') },
    );
    const target = { address: '127.0.0.1', port: (server.address() as net.AddressInfo).port };
    for (let i = 0; i < probes; i++) {
      const result = await prober(target, new AbortController().signal, 'any connection');
      assert.deepEqual([result.acceptsTcp, result.healthy], [true, true], result.reason);
    }
    server.closeAllConnections();
    server.close();
    return opened;
  }

  test('share a connection, and open a new one now and then', async () => {
    const opened = await connections(http.createServer(answering(200)), 20);
    assert.ok(opened >= 4 && opened <= 6, `${opened} connections`);
  });

  test('accept a server that closes each connection', async () => {
    const server = http.createServer((_request, response) => {
      response.writeHead(200, { connection: 'close' }).end();
    });
    assert.equal(await connections(server, 6), 6);
  });

  test('detect a lost connection, and then use a new one', async () => {
    const server = http.createServer(answering(200)).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const prober = createProber(
      { ...TCP_CHECK, type: 'http', path: '/readyz' },
      { clock: systemClock(), readFile: (path) => readFile(path, 'utf8') },
    );
    const target = { address: '127.0.0.1', port: (server.address() as net.AddressInfo).port };
    const probeOnce = () => prober(target, new AbortController().signal, 'any connection');
    await probeOnce();
    const { lost } = await probeOnce();
    assert.ok(lost !== undefined);

    server.close();
    server.closeAllConnections();
    await lost;
    assert.deepEqual(await probeOnce(), {
      acceptsTcp: false,
      healthy: false,
      refused: true,
      reason: 'connect refused',
    });
  });
});

suite('a misbehaving server', () => {
  /** Sends `first`, then repeats `again` until the client disconnects. */
  function saying(first: string, again = ''): net.Server {
    return net.createServer((socket) => {
      const more = (error?: Error | null): void => {
        if (!error && again !== '') socket.write(again, (why) => setImmediate(more, why));
      };
      socket.on('error', () => undefined).once('data', () => socket.write(first, more));
    });
  }

  test('is disconnected if it sends only interim responses', async () => {
    const result = await probing(saying('', 'HTTP/1.1 102 Processing\r\n\r\n'), { type: 'http' });

    assert.deepEqual(
      [result.healthy, result.reason],
      [false, 'connected, but: the response is too large'],
    );
  });

  test('gets a verdict if it switches protocols', { timeout: patienceMs }, async () => {
    const upgrade = 'HTTP/1.1 101 Switching\r\nconnection: upgrade\r\nupgrade: other\r\n\r\n';
    const result = await probing(saying(upgrade), { type: 'http' });

    assert.deepEqual([result.acceptsTcp, result.healthy], [true, false]);
  });

  test('never crashes the probing process, which may be the agent', async () => {
    const piece = fc.constantFrom(
      ...[100, 101, 200, 204, 999].map((status) => `HTTP/1.1 ${status} X\r\n`),
      ...['HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n', 'transfer-encoding: chunked\r\n\r\n'],
      ...['content-length: 2\r\n', 'keep-alive: timeout=0\r\n', '\r\n', '1\r\nx\r\n', '\0'],
    );
    for (const pieces of fc.sample(fc.array(piece), { seed: 1, numRuns: 100 })) {
      const server = net.createServer((socket) => {
        socket.on('error', () => undefined).once('data', () => socket.end(pieces.join('')));
      });
      assert.equal((await probing(server, { type: 'http' })).acceptsTcp, true);
    }
  });
});

test('the Host header is also the SNI name, unless serverName is set', async () => {
  const seen: string[] = [];
  for (const serverName of [null, 'other.test']) {
    const server = https.createServer(certificate, ({ headers, socket }, response) => {
      seen.push(`${headers.host} ${(socket as TLSSocket).servername}`);
      response.end();
    });
    await probing(server, { type: 'https', path: '/', host: 'shop.test:8443', serverName });
  }
  assert.deepEqual(seen, ['shop.test:8443 shop.test', 'shop.test:8443 other.test']);
});

suite('a health endpoint that is a script', () => {
  for (const [name, reply] of Object.entries(readableReplies)) {
    test(`is judged by its status despite ${name}`, async () => {
      for (const status of [200, 503]) {
        using script = await serveScript(reply, status);
        const { healthy, reason } = await probe(script.port, { type: 'http' });

        assert.deepEqual([healthy, reason.slice(0, 3)], [status === 200, `${status}`], reason);
      }
    });
  }

  // `echo … | nc -l` accepts the next connection only after the client has closed this one.
  for (const [name, reply] of Object.entries({
    'a body of unknown length': 'HTTP/1.1 200 OK\n\nok\n',
    'a complete response': 'HTTP/1.1 200 OK\nContent-Length: 3\n\nok\n',
    'only a status line': 'HTTP/1.1 200 OK\n',
    'a first line that ends in CRLF': 'HTTP/1.1 200 OK\r\nServer: sh\n\nok\n',
  })) {
    test(`is not kept waiting after ${name}`, async (t) => {
      const server = net.createServer((socket) => socket.resume().write(reply));
      t.after(() => server.close());
      await once(server.listen(0, '127.0.0.1'), 'listening');
      const target = { address: '127.0.0.1', port: (server.address() as net.AddressInfo).port };
      // This clock stands still, so no timeout can end the connection.
      const prober = createProber(
        { ...TCP_CHECK, type: 'http' },
        { clock: new ManualClock(), readFile: (path) => readFile(path, 'utf8') },
      );
      const result = prober(target, new AbortController().signal, 'any connection');
      const [socket] = await once(server, 'connection');
      t.after(() => socket.destroy());

      await once(socket, 'close', { signal: AbortSignal.timeout(patienceMs) });
      assert.equal((await result).reason, '200 OK');
    });
  }

  for (const [name, reply] of Object.entries(unreadableReplies)) {
    test(`fails with ${name}`, async () => {
      using script = await serveScript(reply);
      const { healthy, reason } = await probe(script.port, { type: 'http' });

      assert.equal(healthy, false);
      assert.match(reason, /^connected, but/);
    });
  }
});
