/** Typical haproxy.cfg files: what is migrated, and what stays with HAProxy. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { OperatingError } from '../../../src/base/errors.ts';
import { parseHaproxy } from '../../../src/migration/haproxy.ts';

const read = (text: string, variables = {}) => parseHaproxy(text, 'h.cfg', variables);

const kubeadm = `# /etc/haproxy/haproxy.cfg
global
    log /dev/log local0 info alert
    daemon

defaults
    mode                    http
    option                  httplog
    default-server inter 3s fall 4
    timeout connect         5s

frontend apiserver
    bind *:8443,:::8443 v4v6
    mode tcp
    option tcplog
    default_backend apiserverbackend

backend apiserverbackend
    option httpchk
    http-check connect ssl
    http-check send meth GET uri /healthz
    http-check expect status 200
    mode tcp
    balance     roundrobin
    server cp1 10.0.0.11:6443 check check-ssl verify none   # first
    server cp2 10.0.0.12:6443 check check-ssl verify none weight 3
    server cp3 "\${CP3-10.0.0.13}":6443 check check-ssl verify none disabled

listen registry
    mode tcp
    bind 10.0.0.100:5000
    balance leastconn
    server r1 [fd00::21]:5000 check inter 500 rise 1
    server r2 registry.example:5000 check
    server r3 10.0.0.23:5000 backup

listen stats
    bind *:9000
    stats enable
`;

test('frontends, their servers, weights and checks', () => {
  const { frontends, left, remarks } = read(kubeadm);
  const brief = frontends.map(({ name, address, families, port, scheduler, servers }) => [
    ...[name, address, families.join(), port, scheduler],
    servers.map((each) => `${each.address} ${each.port} ${each.weight} ${each.disabled}`),
  ]);
  const three = ['10.0.0.11 6443 1 false', '10.0.0.12 6443 3 false', '10.0.0.13 6443 1 true'];
  assert.deepEqual(brief, [
    ['apiserver', null, '4', 8443, 'weighted', three],
    ['apiserver', null, '4,6', 8443, 'weighted', three],
    [
      'registry',
      '10.0.0.100',
      '4',
      5000,
      'least-connections',
      ['fd00::21', 'registry.example', '10.0.0.23'].map((host) => `${host} 5000 1 false`),
    ],
  ]);
  assert.deepEqual(frontends[0]?.check, {
    type: 'https',
    path: '/healthz',
    status: 200,
    intervalMs: 3_000,
    rise: 2,
    fall: 4,
  });
  assert.deepEqual(frontends[2]?.check, {
    type: 'tcp',
    path: null,
    status: null,
    intervalMs: 500,
    rise: 1,
    fall: 4,
  });
  assert.deepEqual(left, ['listen stats']);
  assert.deepEqual(
    remarks.map(({ what, line }) => [what, line]),
    [
      ['health check', 34],
      ['health check', 35],
      ['listen stats', 37],
    ],
  );
});

test('rules that choose a backend, TLS and templates of servers stay with HAProxy', () => {
  const { frontends, left } = read(`defaults
  mode tcp
frontend by-name
  bind :443
  use_backend a if { req_ssl_sni -i a.example }
  default_backend b
frontend tls
  bind :444 ssl crt /etc/ssl/x.pem
  default_backend b
frontend templated
  bind :445
  default_backend t
backend b
  server s 10.0.0.1:1
backend t
  server-template web 3 web.example:80 check
`);
  assert.deepEqual(frontends, []);
  assert.deepEqual(left, ['frontend by-name', 'frontend tls', 'frontend templated']);
});

test('a variable of the environment must have a value', () => {
  const text = 'listen x\n mode tcp\n bind "$VIP:80"\n server s 10.0.0.1:80\n';
  assert.equal(read(text, { VIP: '10.0.0.9' }).frontends[0]?.address, '10.0.0.9');
  assert.throws(
    () => read(text),
    (error: unknown) =>
      error instanceof OperatingError &&
      error.line === 'h.cfg, line 3: the variable VIP has no value here; add --set VIP=VALUE',
  );
});

test('an invalid haproxy.cfg is rejected with its line', () => {
  assert.throws(
    () => read('\n\nserver x 10.0.0.1:1\n'),
    /h\.cfg, line 3: this line is outside any section/,
  );
  assert.throws(() => read('global\n .if defined(X)\n'), /line 2: \.if/);
});

test('any text gives a result or an error message', () => {
  const word = fc.constantFrom(
    ...['listen', 'frontend', 'backend', 'defaults', 'bind', '*:80', 'server', '10.0.0.1:80', '\n'],
    ...[
      'mode',
      'tcp',
      'check',
      'inter',
      '5s',
      'weight',
      'default_backend',
      'x',
      '"',
      "'",
      '\\',
      '$A',
    ],
  );
  const text = fc.array(fc.oneof(word, fc.string({ maxLength: 4 })), { maxLength: 60 });
  fc.assert(
    fc.property(text, (words) => {
      try {
        for (const { port, servers } of read(words.join(' ')).frontends) {
          assert.ok(port > 0 && servers.length > 0);
        }
      } catch (error) {
        assert.ok(error instanceof OperatingError, String(error));
      }
    }),
    { seed: 1, numRuns: 1_000 },
  );
});

const binds = (count: number): string => `bind ${Array(count).fill(':80')}\n`;
const serverLines = (count: number): string => 'server a 192.0.2.1:80\n'.repeat(count);

test('a short file cannot expand to millions of servers', () => {
  const sharing = (count: number): string =>
    `${`frontend a\n${binds(1)}default_backend b\n`.repeat(count)}backend b\n`;
  assert.throws(
    () => read(`listen a\n${binds(2_000)}${serverLines(500)}`),
    /line 1: its listeners and their backends expand to more than 600000 lines/,
  );
  assert.throws(
    () => read(`${sharing(2)}${serverLines(400)}`.replaceAll(binds(1), binds(1_000))),
    /line 4: .* more than 600000 lines/,
  );
});

test('the most frontends that a spec can have are read, each with the most backends', () => {
  const { frontends } = read(`listen a\n${binds(1_024)}${serverLines(256)}`);
  assert.equal(frontends.length, 1_024);
  assert.ok(frontends.every(({ servers }) => servers.length === 256));
});

test("a section's addresses and the length of its name are bounded", () => {
  assert.equal(read(`listen a\n${binds(4_096)}${serverLines(1)}`).frontends.length, 4_096);
  assert.throws(() => read(`listen a\n${binds(4_096)}${binds(1)}`), /line 3: .* 4096 addresses/);
  assert.throws(() => read(`listen ${'a'.repeat(513)}`), /line 1: .* more than 512 characters/);
});
