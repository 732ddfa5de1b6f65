/** The Host header of an old health check. A lab test compares the usual forms with HAProxy. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Plan } from '../../../src/migration/plan.ts';
import { blockers, instance, onlyFrontend, planned, vip } from './planned.ts';

function haproxy(check: string, flags = ''): Plan {
  return planned({
    haproxy: `listen a\nbind :443\n${check}\nserver a 192.0.2.1:443 check ${flags}`,
  });
}

function keepalived(service: string, real = '', check = '', url = ''): Plan {
  const checker = `HTTP_GET {\n${check}\nurl {\npath /up\nstatus_code 200\n${url}\n}\n}`;
  const server = `real_server 192.0.2.1 80 {\n${real}\n${checker}\n}`;
  const settings = `lb_algo rr\nlb_kind NAT\nprotocol TCP\n${service}`;
  return planned({
    keepalived: `${instance()}virtual_server ${vip} 80 {\n${settings}\n${server}\n}`,
  });
}

function hostOf(plan: Plan): string | undefined {
  return onlyFrontend(plan).healthCheck.host;
}

test('HAProxy: the word after the HTTP version is the host', () => {
  const plan = haproxy('option httpchk GET /up HTTP/1.1 shop.example');
  assert.deepEqual([hostOf(plan), blockers(plan)], ['shop.example', []]);
});

test('HAProxy: another header or a body still blocks, and is not quoted', () => {
  for (const check of [
    'option httpchk GET /up\nhttp-check send hdr Host shop.example hdr X-Key hunter2',
    String.raw`option httpchk GET /up HTTP/1.1\r\nX-Key:\ hunter2\r\nHost:\ shop.example`,
    String.raw`option httpchk GET /up HTTP/1.1\r\nHost:\ shop.example\r\n\r\nhunter2`,
  ]) {
    const plan = haproxy(check);
    assert.equal(hostOf(plan), 'shop.example');
    assert.match(blockers(plan).join(), /^\d health check$/);
    assert.doesNotMatch(JSON.stringify(plan), /hunter2/);
  }
});

test('HAProxy: a host that the spec cannot hold blocks', () => {
  for (const check of [
    'option httpchk GET /up\nhttp-check send hdr Host %[srv_name]',
    'option httpchk GET /up\nhttp-check send hdr Host',
    'option httpchk GET /up HTTP/1.1 a.example\nhttp-check send hdr Host b.example',
    String.raw`option httpchk GET /up HTTP/1.1\r\nHost: shop.example`,
  ]) {
    const plan = haproxy(check);
    assert.equal(hostOf(plan), undefined);
    assert.match(blockers(plan).join(), /^\d health check$/);
  }
});

test('HAProxy: a note says that a check with TLS also sends the host as SNI', () => {
  const plan = haproxy('option httpchk GET /up\nhttp-check send hdr Host a.example', 'check-ssl');
  assert.deepEqual(blockers(plan), []);
  assert.ok(plan.remarks.some(({ why }) => why.includes('SNI')));
});

test('HAProxy: check-sni blocks only if the Host header has another name', () => {
  const check = 'option httpchk GET /up\nhttp-check send hdr Host a.example:8443';
  assert.deepEqual(blockers(haproxy(check, 'check-ssl check-sni a.example')), []);
  assert.deepEqual(blockers(haproxy(check, 'check-ssl check-sni b.example')), ['5 check-sni']);
});

test('keepalived: the innermost virtualhost is the host', () => {
  const lines = ['a', 'b', 'c', 'd'].map((name) => `virtualhost ${name}.example`);
  const others = blockers(keepalived('')).length;
  for (const [at, line] of lines.entries()) {
    const [service = '', ...inner] = lines.slice(0, at + 1);
    const plan = keepalived(service, ...inner);
    assert.deepEqual([`virtualhost ${hostOf(plan)}`, blockers(plan).length], [line, others]);
  }
  assert.match(blockers(keepalived('virtualhost [fd00::1]')).join(), /virtualhost/);
});
