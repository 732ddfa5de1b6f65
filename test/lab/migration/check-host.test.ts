/** The health check that `migrate plan` writes sends the same Host header as Debian's HAProxy. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { blockers, onlyFrontend, planned } from '../../unit/migration/planned.ts';
import { patienceMs } from '../harness/clock.ts';

const checks = [
  'option httpchk\nhttp-check send meth GET uri /up ver HTTP/1.1 hdr host shop.example',
  'option httpchk GET /up\nhttp-check send hdr Host shop.example:8080',
  'option httpchk\nhttp-check send hdr HOST hdr meth GET uri /up',
  String.raw`option httpchk GET /up HTTP/1.1\r\nHost:\ shop.example`,
  String.raw`option httpchk GET /up HTTP/1.0\r\nhost:shop.example`,
  String.raw`option httpchk GET /up "HTTP/1.1\r\nHost: shop.example"`,
];

function config(check: string, bind: string, server: string): string {
  return `listen shop\nbind ${bind}\n${check}\nserver a ${server} check inter 100\n`;
}

/** The first health check that HAProxy sends to a server on loopback. */
async function requestOfHaproxy(t: TestContext, check: string): Promise<IncomingMessage> {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-haproxy-'));
  const server = createServer((_, response) => response.end()).listen(0, '127.0.0.1');
  t.after(() => {
    server.close();
    rmSync(directory, { recursive: true });
  });
  await once(server, 'listening');
  const file = join(directory, 'haproxy.cfg');
  const { port } = server.address() as AddressInfo;
  writeFileSync(file, config(check, join(directory, 'socket'), `127.0.0.1:${port}`));
  const haproxy = spawn('haproxy', ['-db', '-f', file], { stdio: 'ignore' });
  try {
    const [request] = await once(server, 'request', { signal: AbortSignal.timeout(patienceMs) });
    return request;
  } finally {
    haproxy.kill('SIGKILL');
  }
}

for (const check of checks) {
  test(`the Host header of ${JSON.stringify(check)}`, async (t) => {
    const { headers, url } = await requestOfHaproxy(t, check);
    const plan = planned({ haproxy: config(check, ':443', '192.0.2.1:443') });
    assert.deepEqual(blockers(plan), []);
    assert.ok(headers.host);
    assert.partialDeepStrictEqual(onlyFrontend(plan).healthCheck, {
      host: headers.host,
      path: url,
    });
  });
}
