/**
 * The data paths in user space, through the real VIP: a worker that dies, datagrams, silence,
 * half-closed connections, and HTTP with TLS and upgrades.
 */
import assert from 'node:assert/strict';
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { workersOf } from '../harness/processes.ts';
import type { Held, Target } from '../harness/programs/echo-client-child.ts';
import type { EchoServerConfig } from '../harness/programs/echo-server-child.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';
import { Station } from '../harness/station.ts';

const PORT = 7000;
const HTTP_PORT = 7001;
const WEB_PORT = 8443;

let lab: Lab;
let cluster: Cluster;
let holder: Host;
let outside: Station;
let inside: Station;

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  const [first, ...backends] = lab.hosts;
  assert.ok(first !== undefined);
  holder = first;
  await Promise.all(backends.map(startServer));
  cluster = await Cluster.form(lab, { members: 1 });
  await certificate(holder);
  await changeSpec({ lab, cluster }, (spec) => {
    spec.frontends = lab.vips.flatMap((vip, index) => [
      frontend(`tcp-${index}`, vip, {
        port: PORT,
        dataPath: 'proxy',
        healthCheck: { type: 'tcp' },
      }),
      frontend(`udp-${index}`, vip, { port: PORT, dataPath: 'proxy', protocol: 'udp' }),
      frontend(`web-${index}`, vip, {
        port: WEB_PORT,
        dataPath: 'http',
        healthCheck: { type: 'http', path: '/healthz' },
        http: { tls: { certFile: certFile(holder), keyFile: keyFile(holder) } },
      }),
    ]);
  });
  [outside, inside] = await Promise.all([startClient(lab.client), startClient(holder)]);
  await until(async () => (await states()).every((state) => state === 'up'), {
    what: 'every backend to be up',
  });
  // A proxy that starts on a busy host rejects clients that waited too long.
  const isServed = async (): Promise<boolean> => {
    for (let client = 0; client < 20; client++) {
      await outside.request('halfClose', target(lab.vip));
    }
    return true;
  };
  await until(isServed, { what: 'twenty clients to be served in a row' });
});

after(() => lab?.close());

function frontend(name: string, vip: string, more: Record<string, unknown>): unknown {
  const isSix = vip.includes(':');
  const backendPort = more.dataPath === 'http' ? HTTP_PORT : PORT;
  const fixed = lab.hosts.slice(1).map((host) => ({
    address: (isSix ? host.address6 : host.address) ?? '',
    port: backendPort,
  }));
  return { name, vip, backends: { static: fixed }, ...more };
}

async function startServer(host: Host): Promise<void> {
  const config: EchoServerConfig = { name: host.name, port: PORT, httpPort: HTTP_PORT };
  const station = await Station.start({
    namespace: host.namespace,
    program: new URL('../harness/programs/echo-server-child.ts', import.meta.url),
    config,
    logFile: `${host.directory}/echo-server.log`,
  });
  host.adopt(station.child);
}

async function startClient(host: Host): Promise<Station> {
  const station = await Station.start({
    namespace: host.namespace,
    program: new URL('../harness/programs/echo-client-child.ts', import.meta.url),
    config: null,
    logFile: `${host.directory}/echo-client.log`,
  });
  host.adopt(station.child);
  return station;
}

function certFile(host: Host): string {
  return join(host.directory, 'tls.crt');
}

function keyFile(host: Host): string {
  return join(host.directory, 'tls.key');
}

async function certificate(host: Host): Promise<void> {
  await must([
    ...['openssl', 'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1'],
    ...['-nodes', '-keyout', keyFile(host), '-out', certFile(host), '-days', '2'],
    ...['-subj', '/CN=lab'],
  ]);
}

async function states(): Promise<readonly (string | null)[]> {
  const { frontends } = await cluster.status(holder);
  return frontends.flatMap(({ backends }) => backends.map(({ state }) => state));
}

function target(vip: string): Target {
  return { address: vip, port: PORT };
}

/** `n2` of `n2 hello`. */
function names(answers: readonly string[]): readonly string[] {
  return [...new Set(answers.map((answer) => answer.split(' ')[0] ?? ''))].sort();
}

function sumOf(counts: Held['ended']): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0);
}

async function heldBy(station: Station): Promise<Held> {
  return (await station.request('held', null)) as Held;
}

suite('connections through workers', () => {
  test('outlive every worker but their own, and the VIP stays where it is', async () => {
    const count = 200;
    const answers = await outside.request('hold', { target: target(lab.vip), count });
    assert.deepEqual(names(answers as string[]), ['n2', 'n3']);
    const earlier = sumOf((await heldBy(outside)).ended);
    const pids = workersOf(holder);
    assert.ok(pids.length >= 2, `${pids.length} workers`);
    const { vips: before } = await cluster.status(holder);

    const [victim = 0] = pids;
    process.kill(victim, 'SIGKILL');
    await until(async () => (await heldBy(outside)).open < count, {
      what: 'the connections of a dead worker to end',
    });
    // The listener closes last, and clients in its queue are lost too.
    await until(() => !existsSync(`/proc/${victim}`), { what: 'the end of the worker' });
    const again = (await outside.request('hold', {
      target: target(lab.vip),
      count: 50,
    })) as string[];
    const kept = (await outside.request('askAll', null)) as string[];

    const { open, ended } = await heldBy(outside);
    const lost = count + 50 - open;
    // The kernel spreads by a hash: a quarter would be far out.
    const share = count / pids.length;
    assert.ok(lost > share / 2 && lost < share * 1.5, `lost ${lost} of ${count}`);
    assert.equal(sumOf(ended) - earlier, lost, 'the kernel ends them for the dead');
    assert.deepEqual(names(again), ['n2', 'n3']);
    assert.deepEqual(
      kept.filter((answer) => !answer.endsWith(' again')),
      [],
      'whoever is still connected is still served',
    );
    const { vips: now } = await cluster.status(holder);
    assert.deepEqual(
      now.map(({ holder: name, since }) => [name, since]),
      before.map(({ holder: name, since }) => [name, since]),
    );
    await until(() => workersOf(holder).length === pids.length, {
      what: 'another worker',
    });
    assert.equal(metric(await metricsOf(holder), 'holdfast_proxy_worker_restarts_total'), 1);
  });

  test('may be idle for longer than the keepalive time', async () => {
    const { open } = await heldBy(outside);
    await lasting(22_000);
    const answers = (await outside.request('askAll', null)) as string[];

    assert.equal(answers.filter((answer) => answer.endsWith(' again')).length, open);
  });

  for (const family of [0, 1] as const) {
    test(`may be half-closed (IPv${family === 0 ? 4 : 6})`, async () => {
      const text = await outside.request('halfClose', target(lab.vips[family] ?? ''));

      assert.match(String(text), /^(n[23]) last words\n\1 bye\n$/);
    });
  }
});

suite('datagrams from the holder itself', () => {
  for (const family of [0, 1] as const) {
    test(`get replies from the VIP (IPv${family === 0 ? 4 : 6})`, async () => {
      const lines = (await inside.request('datagrams', {
        target: target(lab.vips[family] ?? ''),
        flows: 4,
      })) as string[];

      assert.deepEqual(names(lines), ['n2', 'n3']);
      for (const line of lines) assert.match(line, /^(n[23]) one \| \1 two$/);
    });
  }
});

suite('HTTP through the VIP', () => {
  test('is decrypted here, and identifies the client', async () => {
    for (const vip of lab.vips) {
      const host = vip.includes(':') ? `[${vip}]` : vip;
      const { status, body } = await lab.client.fetch(`https://${host}:${WEB_PORT}/some/path?x=1`);
      const client = vip.includes(':') ? lab.client.address6 : lab.client.address;

      assert.equal(status, 200, body);
      assert.match(body, new RegExp(`^n[23] /some/path\\?x=1 ${client} https$`));
    }
  });

  test('becomes a tunnel after an upgrade', async () => {
    const program = `
      const request = require('node:https').request({
        host: '${lab.vip}', port: ${WEB_PORT}, method: 'POST', rejectUnauthorized: false,
        headers: { connection: 'Upgrade', upgrade: 'SPDY/3.1' },
      });
      request.on('upgrade', (response, socket) => {
        socket.pipe(process.stdout);
        socket.write('hello\\n');
        socket.end();
      });
      request.end();`;
    const { stdout, stderr } = await lab.client.exec([process.execPath, '-e', program]);

    assert.match(stdout, /^(n[23]) hello\n\1 bye\n$/, stderr);
  });

  test('reports a missing file immediately, and serves once it exists', async () => {
    const [lacking, there] = [join(holder.directory, 'later.crt'), certFile(holder)];
    await changeSpec({ lab, cluster }, (spec) => {
      spec.frontends.push(
        frontend('later', lab.vip, {
          port: 9443,
          dataPath: 'http',
          healthCheck: { type: 'none' },
          http: { tls: { certFile: lacking, keyFile: keyFile(holder) } },
        }),
      );
    });
    const url = `https://${lab.vip}:9443/`;
    await until(
      async () => {
        const { frontends } = await cluster.status(holder);
        const later = frontends.find(({ name }) => name === 'later');
        return later?.dataPathReason?.includes(`no such file or directory, stat '${lacking}'`);
      },
      { what: 'the reason' },
    );
    assert.equal((await lab.client.fetch(url)).error, 'ECONNREFUSED');
    writeFileSync(lacking, (await holder.exec(['cat', there])).stdout);

    await until(async () => (await lab.client.fetch(url)).status === 200, {
      what: 'an answer',
    });
  });
});
