/** Each kind of HAProxy directive is translated, harmless, or reported with its line. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { MAX_FRONTENDS } from '../../../src/cluster/spec/defaults.ts';
import type { FrontendSpec } from '../../../src/cluster/spec/spec.ts';
import { withMembers } from '../../../src/migration/plan.ts';
import { blockers, endpoints, onlyFrontend, planned, vip } from './planned.ts';

const server = 'server a 192.0.2.1:443 check';
/** `lines` start on line 3. */
const listen = (lines: string): string => `listen app\nbind :8443\n${lines}\n${server}\n`;

function translated(haproxy: string): FrontendSpec {
  const plan = planned({ haproxy });
  assert.deepEqual(blockers(plan), []);
  return onlyFrontend(plan);
}

const request = 'tcp-request connection';
const allowed = { allowedSources: ['192.0.2.0/28', '198.51.100.0/24'] };
const acls = 'acl x src 192.0.2.0/28\nacl y src 198.51.100.0/24';
const translations: Readonly<Record<string, object>> = {
  'default-server send-proxy': { proxyProtocol: 'v1' },
  'default-server send-proxy-v2 port 81 check-send-proxy': {
    proxyProtocol: 'v2',
    healthCheck: { port: 81, proxyProtocol: true },
  },
  'default-server send-proxy port 443': { healthCheck: { proxyProtocol: false } },
  'option httpchk GET /livez\noption ssl-hello-chk': { healthCheck: { type: 'tcp' } },
  'option ssl-hello-chk\noption httpchk /up': { healthCheck: { type: 'http', path: '/up' } },
  'option httpchk GET /up\ndefault-server port 81': { healthCheck: { type: 'http', port: 81 } },
  'option tcp-check\ntcp-check connect port 81': { healthCheck: { type: 'tcp', port: 81 } },
  [`${request} reject unless { src ::1 }`]: { allowedSources: [vip] },
  'timeout check 7s': { healthCheck: { timeoutMs: 7_000 } },
  'option allbackups\nserver b 192.0.2.2:443 check backup': { backends: { allBackups: true } },
  [`${request} reject unless { src 192.0.2.0/28 198.51.100.0/24 }`]: allowed,
  [`${request} reject if !{ src 192.0.2.0/28 198.51.100.0/24 }`]: allowed,
  [`${acls}\n${request} reject if !x ! y`]: allowed,
  [`${acls}\ntcp-request content reject unless x || y`]: allowed,
  [`${acls}\n${request} accept if x\n${request} accept if y\n${request} reject`]: allowed,
};

for (const [lines, expected] of Object.entries(translations)) {
  test(`HAProxy: translates ${JSON.stringify(lines)}`, () => {
    assert.partialDeepStrictEqual(translated(listen(lines)), expected);
  });
}

const unsupported = [
  `${request} reject if { src 192.0.2.7 }`,
  `${request} reject unless x y\n${acls}`,
  `${request} reject if !x || !y\n${acls}`,
  `${request} reject unless { src -f /etc/allowed }`,
  `tcp-request content reject\n${request} accept if x\n${acls}`,
  'bind :444 accept-proxy',
  'bind :444 interface eth1',
  'stick on src',
  'balance first',
  'source 192.0.2.9',
  'option mysql-check',
  'tcp-check expect string role:master\noption tcp-check',
  'http-check expect ! status 500\noption httpchk',
  'default-server agent-check',
  'server b 192.0.2.2:+1',
  'server b 192.0.2.2:443 ssl',
  'future-directive hunter2',
];

for (const lines of unsupported) {
  test(`HAProxy: keeps a frontend with ${JSON.stringify(lines)}`, () => {
    const plan = planned({ haproxy: listen(lines) });
    assert.deepEqual(plan.spec.frontends, []);
    assert.deepEqual(plan.left?.haproxy, ['listen app']);
    assert.deepEqual(blockers(plan), ['1 listen app']);
    assert.ok(plan.remarks.some(({ file, line }) => file === 'h.cfg' && line === 3));
    assert.doesNotMatch(JSON.stringify(plan), /hunter2/);
  });
}

test('HAProxy: default-server lines accumulate, and apply only to later servers', () => {
  const { healthCheck, proxyProtocol } = translated(`defaults base
    default-server check
    defaults web
    mode http
    listen app from base
    bind :8443
    default-server inter 7s
    server a 192.0.2.1:443
    default-server send-proxy`);
  assert.deepEqual([healthCheck.type, healthCheck.intervalMs], ['tcp', 7_000]);
  assert.equal(proxyProtocol, undefined);
});

test('HAProxy: servers must agree on the PROXY protocol and the check port', () => {
  for (const option of ['send-proxy', 'port 81']) {
    const plan = planned({ haproxy: listen(`server b 192.0.2.2:443 check ${option}`) });
    assert.deepEqual(blockers(plan), ['1 listen app']);
  }
});

test('HAProxy: an unconditional use_backend selects the backend, in TCP mode by default', () => {
  const frontend = translated(`frontend f\nbind :1\nuse_backend b\nbackend b\n${server}`);
  assert.deepEqual(endpoints(frontend), ['192.0.2.1:443']);
});

test("HAProxy: a server keeps its DNS name, and defaults to the client's port", () => {
  const { spec } = planned({ haproxy: `listen app\nbind ${vip}:1,${vip}:2\nserver a a.test` });
  assert.deepEqual(spec.frontends.map(endpoints), [['a.test:1'], ['a.test:2']]);
});

test('HAProxy: a port that is bound twice gets one frontend', () => {
  translated(listen('bind :::8443 v4v6'));
  const plan = planned({ haproxy: `${listen('')}listen exact\nbind ${vip}:8443\n${server}` });
  assert.equal(onlyFrontend(plan).name, 'exact');
  assert.deepEqual(blockers(plan), ['6 listen exact']);
});

test('HAProxy: stays for any address that is not a VIP', () => {
  const plan = planned({ haproxy: listen('bind 127.0.0.1:1') });
  assert.equal(onlyFrontend(plan).port, 8443);
  assert.deepEqual(plan.left?.haproxy, ['listen app']);
});

test('HAProxy: a disabled frontend or an empty file opens no port', () => {
  for (const haproxy of [listen('disabled'), '']) {
    assert.deepEqual(planned({ haproxy }).spec.frontends, []);
  }
});

test('HAProxy: a member that is a backup server stays one', () => {
  const { spec } = planned({ haproxy: listen('server b 192.0.2.2:443 check backup') });
  assert.deepEqual(withMembers(spec, new Set(['192.0.2.1', '192.0.2.2'])), spec);
});

test('HAProxy: too many frontends are refused, not truncated', () => {
  const binds = Array.from({ length: MAX_FRONTENDS }, (_, index) => `bind :${index + 1}`);
  assert.throws(() => planned({ haproxy: listen(binds.join('\n')) }), /limit of \d+ frontends/);
});

test('HAProxy: any mix of directives gives a valid spec, and an unknown one is reported', () => {
  const lines = fc.shuffledSubarray([...Object.keys(translations), 'balance source', server]);
  const section = fc.constantFrom('global', 'defaults');
  fc.assert(
    fc.property(lines, section, (chosen, kind) => {
      const text = listen(chosen.slice(0, 4).join('\n'));
      planned({ haproxy: text });
      const plan = planned({ haproxy: `${kind}\nunheard-of\n${text}` });
      assert.ok(blockers(plan).length > 0 && plan.remarks.some(({ line }) => line === 2));
    }),
    { seed: 1, numRuns: 100 },
  );
});

test('each option that is left out although it has an effect gets a note with its line', () => {
  const options =
    'downinter fastinter maxqueue minconn check-alpn verifyhost resolve-prefer tcp-ut';
  for (const option of options.split(' ')) {
    const haproxy = `listen api
      bind ${vip}:6443 maxconn 9
      default-server ${option} 5
      server a 192.0.2.1:6443 check`;
    assert.deepEqual(
      planned({ haproxy }).remarks.map((it) => `${it.line} ${it.what} ${it.blocking}`),
      ['2 maxconn false', `3 ${option} false`],
    );
  }
});
