/** Each kind of nginx directive is translated, harmless, or reported with its line. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { OperatingError } from '../../../src/base/errors.ts';
import { parseNginx } from '../../../src/migration/nginx.ts';
import { blockers, endpoints, onlyFrontend, planned } from './planned.ts';

const config = `worker_processes auto; # a comment with ; and {
events { worker_connections 512; }
stream {
  log_format short '$remote_addr; {
    "$status"';
  allow 192.0.2.0/28;
  deny all;
  server { listen 16443; proxy_pass planes; proxy_protocol on; proxy_timeout 1h; }
  upstream planes {
    least_conn;
    server cp1.test:6443 max_fails=2;
    server [2001:db8::2]:6443 backup;
  }
}`;

test('nginx: a stream server becomes a frontend', () => {
  for (const nginx of [config, `\ufeff${config.replaceAll('\n', '\r\n')}`]) {
    const plan = planned({ nginx });
    assert.deepEqual([blockers(plan), plan.left?.nginx], [[], []]);
    assert.deepEqual(endpoints(onlyFrontend(plan)), ['cp1.test:6443', '2001:db8::2:6443 backup']);
    assert.partialDeepStrictEqual(onlyFrontend(plan), {
      port: 16443,
      scheduler: 'least-connections',
      proxyProtocol: 'v1',
      allowedSources: ['192.0.2.0/28'],
    });
  }
});

for (const directive of ['deny 192.0.2.7', 'listen 1 ssl', 'proxy_ssl on', 'limit_conn a 1']) {
  test(`nginx: keeps a server with ${directive}`, () => {
    const plan = planned({ nginx: config.replace('proxy_timeout 1h', directive) });
    assert.deepEqual([plan.spec.frontends, blockers(plan)], [[], ['8 stream server 16443']]);
  });
}

test('nginx: stays for its HTTP servers', () => {
  const plan = planned({ nginx: `http { server { location / { return 200; } } }\n${config}` });
  assert.deepEqual([plan.left?.nginx, blockers(plan)], [['http server 80'], ['1 http server 80']]);
});

test('nginx: includes are read, and a missing or recursive one is refused', () => {
  const read = (...texts: string[]) =>
    parseNginx('include a.conf;', 'n.conf', () => texts.map((text) => ({ file: 'a.conf', text })));
  assert.partialDeepStrictEqual(read(config).frontends, [{ file: 'a.conf', line: 8 }]);
  assert.throws(() => read(), /does not exist/);
  assert.throws(() => read('include a.conf;'), /nested more than/);
});

test('nginx: any damaged file gives a plan or a message', () => {
  const insert = fc.constantFrom('', ';', '{', '}', '"', "'", '#', '\\', ' ', '$');
  fc.assert(
    fc.property(fc.nat(config.length), fc.nat(20), insert, (at, length, text) => {
      try {
        planned({ nginx: config.slice(0, at) + text + config.slice(at + length) });
      } catch (error) {
        assert.ok(error instanceof OperatingError, String(error));
      }
    }),
    { seed: 1, numRuns: 300 },
  );
});

test('nginx: a status page is only a note, unless its server does more', () => {
  const page = 'location /s { stub_status on; allow ::1; }';
  const withPage = (extra: string) =>
    planned({
      nginx: `http { server { listen 81; ${page} ${extra} } }\n${config}`,
    });
  for (const extra of ['', 'location / { return 404; }'])
    assert.deepEqual(
      [withPage(extra).left?.nginx, blockers(withPage(extra))],
      [['http server 81'], []],
    );
  for (const extra of ['root /srv;', 'location / {}', 'location / { proxy_pass http://a; }'])
    assert.deepEqual(blockers(withPage(extra)), ['1 http server 81']);
});

test('nginx: an active TCP check keeps its timings', () => {
  const checked = (options: string) =>
    planned({ nginx: config.replace('least_conn', `check ${options}`) });
  const plan = checked('interval=700 timeout=1500 rise=3 fall=6 port=81 type=tcp');
  assert.deepEqual(blockers(plan), []);
  assert.partialDeepStrictEqual(onlyFrontend(plan).healthCheck, {
    type: 'tcp',
    intervalMs: 700,
    timeoutMs: 1_500,
    rise: 3,
    fall: 6,
    port: 81,
  });
  assert.partialDeepStrictEqual(onlyFrontend(checked('default_down=false')).healthCheck, {
    intervalMs: 30_000,
    timeoutMs: 1_000,
    rise: 2,
    fall: 5,
    proxyProtocol: false,
  });
  for (const options of ['type=http', 'fall=0', 'interval=soon'])
    assert.deepEqual(blockers(checked(options)), ['8 stream server 16443']);
});

test('the plan says how many addresses of a name are used', () => {
  const remarksOf = (listen: string): string =>
    planned({ nginx: `stream { server { listen ${listen}; proxy_pass api.example.test:6443; } }` })
      .remarks.map(({ blocking, why }) => `${blocking ? 'blocks' : 'notes'}: ${why}`)
      .join('\n');
  assert.match(remarksOf('8443'), /^notes: .*api.example.test; each address of one family/m);
  assert.match(remarksOf('8443 udp'), /^blocks: .*only one address of api.example.test/m);
});
