/** What a migration plan says about an old load balancer's retries. */
import assert from 'node:assert/strict';
import { suite, test } from 'node:test';
import type { Plan } from '../../../src/migration/plan.ts';
import { blockers, onlyFrontend, planned, vip } from './planned.ts';

/** `line directive: reason` */
function retryNotes(plan: Plan): readonly string[] {
  onlyFrontend(plan);
  assert.deepEqual(blockers(plan), []);
  return plan.remarks
    .filter(({ why }) => /retr(?:y|ie)/.test(why))
    .map(({ line, what, why }) => `${line} ${what}: ${why}`);
}

const CANNOT = /cannot retry a refused connection; `dataPath: proxy`/;

suite('HAProxy', () => {
  const SERVERS = 'server a 10.0.0.1:6443 check\nserver b 10.0.0.2:6443 check';
  const notesOf = (backend: string, defaults = 'option redispatch\nretries 2'): readonly string[] =>
    retryNotes(
      planned({ haproxy: `defaults\n${defaults}\nlisten api\nbind ${vip}:8443\n${backend}\n` }),
    );

  test('each directive gets a note on how the kernel retries', () => {
    const why =
      'nftables retries only refused connections, after a second or more; ' +
      '`dataPath: proxy` tries another backend at once';

    assert.deepEqual(notesOf(`retry-on conn-failure\n${SERVERS}`), [
      `2 option redispatch: ${why}`,
      `3 retries: ${why}`,
      `6 retry-on: ${why}`,
    ]);
  });

  test('a data path that cannot retry is named, and so is the proxy', () => {
    for (const [balance, path] of [
      ['leastconn', /ipvs/],
      ['source', /source-hash, nftables/],
    ] as const) {
      const [note = ''] = notesOf(`balance ${balance}\n${SERVERS}`);
      assert.match(note, CANNOT);
      assert.match(note, path);
    }
  });

  test('a backup server takes no retries', () => {
    assert.match(notesOf(`${SERVERS} backup`)[0] ?? '', /one backend in service.*not retried/);
  });

  test('nothing is said where no retry is lost', () => {
    assert.deepEqual(notesOf(SERVERS, 'mode tcp'), []);
    assert.deepEqual(notesOf(`retries 0\n${SERVERS}`), []);
    assert.deepEqual(notesOf(`retry-on none\n${SERVERS}`), []);
    assert.deepEqual(notesOf(`no option redispatch\n${SERVERS}`, 'option redispatch'), []);
    assert.deepEqual(notesOf(`balance source\ndefault-server send-proxy\n${SERVERS}`), []);
  });
});

suite('nginx', () => {
  const notesOf = (upstream: string, server = ''): readonly string[] =>
    retryNotes(
      planned({
        nginx: `stream { upstream api { ${upstream} server 10.0.0.1:6443; server 10.0.0.2:6443; }
          server { listen ${vip}:8443; proxy_pass api;
          ${server} } }`,
      }),
    );

  test('retries by default, so the note points at proxy_pass', () => {
    assert.match(notesOf('').join(), /^2 proxy_next_upstream: nftables retries only refused/);
    assert.match(notesOf('least_conn;').join(), CANNOT);
    assert.match(notesOf('hash $remote_addr;').join(), CANNOT);
  });

  test('the note points at a directive that sets the retries', () => {
    assert.match(notesOf('', 'proxy_next_upstream on;').join(), /^3 proxy_next_upstream/);
    assert.match(notesOf('', 'proxy_next_upstream_tries 3;').join(), /^3 proxy_next_upstream/);
  });

  test('nothing is said if they are off', () => {
    assert.deepEqual(notesOf('least_conn;', 'proxy_next_upstream off;'), []);
    assert.deepEqual(notesOf('least_conn;', 'proxy_next_upstream_tries 1;'), []);
  });
});
