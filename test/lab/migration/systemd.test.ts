/**
 * `migrate` with its default paths and systemctl commands, on booted hosts that run Debian's
 * keepalived, HAProxy and nginx units. The tests share one cluster and run in order.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { ApiServer } from '../harness/api-server.ts';
import { Booted } from '../harness/booted.ts';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { failure } from '../harness/shell.ts';

let lab: Lab;
let hosts: readonly Booted[];
let first: Booted;
let observer: Observer;

const accept = ['--accept', 'keepalived.conf:2'];
const addressOf = (index: number): string => defined(lab.hosts[index], 'host').address;

const keepalivedConf = (index: number): string => `vrrp_instance api {
  notify /bin/true
  interface eth0
  virtual_router_id 7
  version 3
  advert_int 0.5
  mcast_dst_ip 224.0.0.77
  priority ${200 - 50 * index}
  virtual_ipaddress {
    ${lab.vip}
  }
}
`;

const timeouts = 'defaults\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n';

const haproxyCfg = (index: number): string => `${timeouts}
listen api
  bind :8443
  option httpchk GET /healthz
  option ssl-hello-chk
${lab.hosts.map(({ name, address }) => `  server ${name} ${address}:6443`).join('\n')}
listen web
  bind :80
  option httpchk GET /ready
  default-server send-proxy
  default-server check port 8081
  server primary ${addressOf(1)}:8080
  server spare ${lab.client.address}:8080 backup
listen restricted
  bind :9443
  tcp-request connection reject unless { src ${lab.hosts.map(({ address }) => address).join(' ')} }
  server api ${addressOf(2)}:6443 check
${index === 0 ? `listen database\n bind ${addressOf(0)}:5000\n server db ${addressOf(1)}:6443` : ''}
`;

const nginxConf = (): string => `load_module /usr/lib/nginx/modules/ngx_stream_module.so;
pid /run/nginx.pid;
events {}
stream {
  upstream supervisor { server ${addressOf(1)}:6443; }
  server { listen 9345; proxy_pass supervisor; }
}
`;

/** Requires a PROXY header, and responds with the client's address from it. */
function startWebServer(): void {
  const file = join(lab.directory, 'web.cfg');
  const binds = 'frontend web\n mode http\n bind :8080 accept-proxy\n bind :8081\n';
  const response = 'http-request return status 200 content-type text/plain lf-string %[src]';
  writeFileSync(file, `${timeouts}${binds} ${response}\n`);
  lab.client.spawn(['haproxy', '-db', '-f', file], { log: 'web' });
}

async function startOldTools(host: Booted, index: number): Promise<void> {
  await host.must(['tee', '/etc/keepalived/keepalived.conf'], { input: keepalivedConf(index) });
  await host.must(['tee', '/etc/haproxy/haproxy.cfg'], { input: haproxyCfg(index) });
  await host.must(['tee', '/etc/nginx/nginx.conf'], { input: nginxConf() });
  await host.must(['hostname', `n${index + 1}`]);
  const units = 'haproxy nginx keepalived';
  // HAProxy's unit mounts /dev/log.
  await host.sh(`touch /dev/log && systemctl unmask ${units} && systemctl enable --now ${units}`);
}

async function status(): Promise<StatusDocument> {
  return (await first.json(['holdfast', 'status'])) as StatusDocument;
}

before(async () => {
  lab = await createLab();
  startWebServer();
  await ApiServer.startAll(lab.hosts);
  hosts = await Promise.all(lab.hosts.map((host) => Booted.boot(host)));
  first = defined(hosts[0], 'host');
  for (const [index, host] of hosts.entries()) await startOldTools(host, index);
  const init = await first.json(['holdfast', 'init', '--vip', lab.vip, '--beside']);
  await first.sh('systemctl start holdfast');
  const input = 'apiVersion: holdfast/v1\nkind: Cluster\nspec: {timing: wan, vips: []}\n';
  const apply = ['holdfast', 'apply', '--yes', '-f', '-'];
  await until(async () => (await first.exec(apply, { input })).code === 0, { what: 'the timing' });
  const { joinCommand } = init as { joinCommand: string };
  for (const host of hosts.slice(1)) await host.sh(`${joinCommand} && systemctl start holdfast`);
  const isFormed = async (): Promise<boolean> =>
    (await status()).members.every(
      ({ role, reachable }) => role === 'voter' && reachable !== false,
    );
  await until(isFormed, { what: 'three voters', everyMs: 500 });
  observer = await Observer.start(lab);
  await assertServedBy('keepalived');
});
after(() => lab?.close());

async function migrate(host: Booted, args: readonly string[], code = 0): Promise<string> {
  const outcome = await host.exec(['holdfast', 'migrate', ...args]);
  assert.equal(outcome.code, code, failure(outcome));
  return outcome.stdout + outcome.stderr;
}

async function stateOf(host: Booted, unit: string): Promise<string> {
  const states = await host.sh(`systemctl is-active ${unit}; systemctl is-enabled ${unit}; true`);
  return states.trim().replace('\n', ' ');
}

async function assertServedBy(owner: 'keepalived' | 'holdfast'): Promise<void> {
  const { vip, client } = lab;
  const urls = [`https://${vip}:8443/livez`, `http://${vip}/`, `line://${vip}:9345/whoami`];
  const expected = `ok ${client.address} n2`;
  const seen = async (): Promise<string> =>
    (await client.fetchAll(urls)).map(({ body, error }) => error ?? body.trim()).join(' ');
  await until(async () => (await seen()) === expected, { what: expected, saw: seen });
  assert.equal((await status()).vips.length, owner === 'holdfast' ? 1 : 0);
  const state = owner === 'holdfast' ? /^inactive/ : /^active/;
  assert.match(await stateOf(first, 'keepalived'), state);
  assertNeverTwo(await observer.report(vip));
}

test('run changes nothing for a file without a VIP or an unaccepted finding', async () => {
  await first.sh('echo "global_defs {}" >/tmp/empty.conf');
  assert.match(await migrate(first, ['run', '--keepalived', '/tmp/empty.conf'], 1), /no vrrp_inst/);
  assert.match(await migrate(first, ['run'], 1), /add --accept keepalived\.conf:2$/m);
  await assertServedBy('keepalived');
});

test('run rolls back if a port fails although its health check passes', async () => {
  await first.sh('grep -v send-proxy /etc/haproxy/haproxy.cfg >/tmp/stale.cfg');
  const files = ['--keepalived', '/etc/keepalived/keepalived.conf', '--haproxy', '/tmp/stale.cfg'];
  const output = await migrate(first, ['run', ...files, ...accept], 1);
  assert.match(output, /port 80 of \S+ changed from HTTP 2xx to closed; the migration was rolled/);
  await assertServedBy('keepalived');
});

test('run rolls back if stopping keepalived closes a port that no file names', async () => {
  const server = `${process.execPath} -e 'net.createServer((c) => c.destroy()).listen(7000)'`;
  await first.sh(`systemd-run --property PartOf=keepalived.service ${server}`);
  await until(async () => (await first.sh('ss -Hltn sport 7000')) !== '', { what: 'port 7000' });
  const output = await migrate(first, ['run', ...accept], 1);
  assert.match(output, /port 7000 of \S+ changed from open to closed; the migration was rolled/);
  await assertServedBy('keepalived');
});

test('rollback keeps the VIP until keepalived has really started', async () => {
  await migrate(first, ['run', ...accept]);
  assert.match(await migrate(first, ['rollback', '--start', 'false'], 1), /Holdfast keeps the VIP/);
  await assertServedBy('holdfast');
  await migrate(first, ['rollback']);
  await assertServedBy('keepalived');
});

test('finish disables the old services, except those that are still in use', async () => {
  for (const host of hosts) await migrate(host, ['run', ...accept]);
  const [, second, third] = hosts as [Booted, Booted, Booted];
  await second.sh(`systemd-run bash -c 'exec 3<>/dev/tcp/127.0.0.1/8443; sleep 600'`);
  await until(async () => (await second.sh('ss -Htn src 127.0.0.1:8443')) !== '', {
    what: 'a local client',
  });
  assert.match(await migrate(first, ['finish']), /HAProxy stays, for listen database/);
  assert.match(await migrate(second, ['finish']), /HAProxy stays, for port 8443 of 127\.0\.0\.1/);
  await migrate(third, ['finish']);
  for (const host of hosts) {
    assert.equal(await stateOf(host, 'keepalived'), 'inactive disabled');
    assert.equal(await stateOf(host, 'nginx'), 'inactive disabled');
    const stays = host !== third;
    assert.equal(await stateOf(host, 'haproxy'), stays ? 'active enabled' : 'inactive disabled');
    await host.sh(`test -f /etc/haproxy/haproxy.cfg${stays ? '' : '.before-holdfast'}`);
  }
  assert.equal((await lab.client.fetch(`line://${addressOf(0)}:5000/whoami`)).body, 'n2\n');
});

test('without HAProxy, the PROXY header and the allow-list still apply', async () => {
  for (const host of hosts) await host.sh('systemctl stop haproxy');
  await assertServedBy('holdfast');
  assert.equal((await lab.host('n2').fetch(`line://${lab.vip}:9443/whoami`)).body, 'n3\n');
  const script = `exec 3<>/dev/tcp/${lab.vip}/9443; echo whoami >&3; cat <&3`;
  assert.equal((await lab.client.exec(['timeout', '2', 'bash', '-c', script])).stdout, '');
});
