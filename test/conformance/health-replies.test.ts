/** HAProxy's health checks read the replies that the probe's unit tests say they do. Needs root. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { untilPasses } from '../lab/harness/clock.ts';
import { readableReplies, serveScript, unreadableReplies } from '../unit/lb/script-replies.ts';
import { enterFreshNamespace } from './netns.ts';

enterFreshNamespace();

/** The result of each server's last check, from the column `check_status`. */
async function checkResults(socket: string): Promise<readonly string[]> {
  const csv = await text(connect(socket).end('show stat -1 4 -1\n'));
  const [head = [], ...rows] = csv
    .trim()
    .split('\n')
    .map((line) => line.split(','));
  return rows.map((row) => row[head.indexOf('check_status')]?.replace('* ', '') ?? '');
}

test('HAProxy judges the replies of scripts as the probe does', async (t) => {
  const cases = [
    ...Object.entries(readableReplies).flatMap(([name, reply]) => [
      { name, reply, status: 200, result: 'L7OK' },
      { name, reply, status: 503, result: 'L7STS' },
    ]),
    ...Object.entries(unreadableReplies).map(([name, reply]) => {
      return { name, reply, status: 200, result: 'L7RSP' };
    }),
  ];
  using stack = new DisposableStack();
  const directory = stack.use(mkdtempDisposableSync(join(tmpdir(), 'holdfast-replies-'))).path;
  const [file, socket] = [join(directory, 'haproxy.cfg'), join(directory, 'stats')];
  const lines = ['global', `stats socket ${socket}`, 'backend scripts', 'option httpchk GET /'];
  for (const [at, { reply, status }] of cases.entries()) {
    const { port } = stack.use(await serveScript(reply, status));
    lines.push(`server s${at} 127.0.0.1:${port} check inter 1s`);
  }
  writeFileSync(file, `${lines.join('\n')}\n`);
  const haproxy = spawn('haproxy', ['-db', '-f', file], { stdio: 'ignore' });
  t.after(() => haproxy.kill());
  await once(haproxy, 'spawn');

  await untilPasses(async () => {
    const results = await checkResults(socket);
    assert.deepEqual(
      cases.map(({ name }, at) => `${name}: ${results[at]}`),
      cases.map(({ name, result }) => `${name}: ${result}`),
    );
  });
});
