/** PROXY protocol, allow-lists, backup servers and check ports, with HAProxy as the backend. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import type { Child } from '../harness/children.ts';
import { untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { SpecDraft } from '../harness/spec.ts';

const ASK = fileURLToPath(new URL('../harness/programs/ask-ports.ts', import.meta.url));
const UDP_SERVER = `const socket = require('node:dgram').createSocket('udp6').bind(8000)
  .on('message', (_, from) => socket.send('udp', from.port, from.address))`;
const PATHS = ['relay', 'nftables', 'proxy', 'http', 'nftables', 'proxy'];
const PORTS = ['100', '101', '102', '103', '104/udp', '105/udp'];

function haproxy(host: Host, name: string, binds: readonly string[]): Child {
  const file = join(host.directory, `${name}.cfg`);
  writeFileSync(
    file,
    `global
  maxconn 200
frontend web
  mode http
  timeout client 30s
${binds.map((bind) => `  bind :::${bind} v4v6\n`).join('')}\
  http-request return content-type text/plain lf-string "${host.name} %ci %fi %fp"
`,
  );
  return host.spawn(['haproxy', '-db', '-f', file], { log: name });
}

async function run(host: Host, command: string): Promise<void> {
  const { code, stderr } = await host.exec(command.split(' '));
  assert.equal(code, 0, stderr);
}

class Fixture {
  readonly isIpv6: boolean;
  /** Two addresses of the client, inside and outside `subnet`. */
  readonly listed: string;
  readonly unlisted: string;
  readonly subnet: string;
  readonly vip: string;
  lab!: Lab;
  cluster!: Cluster;
  #draft!: SpecDraft;

  constructor(isIpv6: boolean) {
    this.isIpv6 = isIpv6;
    const prefix = isIpv6 ? 'fd77::' : '10.77.0.';
    this.listed = `${prefix}201`;
    this.unlisted = `${prefix}202`;
    this.subnet = `${prefix}200/${isIpv6 ? 127 : 31}`;
    this.vip = `${prefix}100`;
  }

  async start(): Promise<void> {
    const lab = await createLab({ ipv6: this.isIpv6 });
    this.lab = lab;
    const pem = join(lab.directory, 'server.pem');
    const key = '-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes';
    await run(lab.client, `openssl req -x509 ${key} -subj /CN=test -keyout ${pem}.key -out ${pem}`);
    for (const address of [this.listed, this.unlisted]) {
      await run(lab.client, `ip address add ${address} dev eth0${this.isIpv6 ? ' nodad' : ''}`);
    }
    for (const host of lab.hosts) {
      haproxy(host, 'web', ['8000', '8001 accept-proxy', `8002 accept-proxy ssl crt ${pem}`]);
    }
    lab.host('n2').spawn([process.execPath, '-e', UDP_SERVER], { log: 'udp' });
    const advertise = (host: Host): string[] => ['--advertise', this.addressOf(host)];
    const first = lab.host('n1');
    this.cluster = await Cluster.initialise(lab, first, advertise(first));
    for (const host of lab.hosts.slice(1)) await this.cluster.join(host, first, advertise(host));
    await this.cluster.settled();
    this.#draft = await SpecDraft.read(this);
  }

  addressOf(host: Host): string {
    return host.address6 ?? host.address;
  }

  /** Replaces the frontends with these, on consecutive ports. */
  apply(firstPort: number, frontends: readonly object[]): Promise<void> {
    return this.#draft.change((spec) => {
      spec.frontends = frontends.map((frontend, index) => {
        const port = firstPort + index;
        return { name: `port-${port}`, vip: this.vip, port, ...frontend };
      });
    });
  }

  async ask(
    from: string,
    ports: readonly string[],
    host = this.lab.client,
  ): Promise<(string | null)[]> {
    const { stdout } = await host.exec([process.execPath, ASK, from, this.vip, '1000', ...ports]);
    return JSON.parse(stdout);
  }

  async served(from: string, ports = PORTS, host?: Host): Promise<string[]> {
    const replies = await this.ask(from, ports, host);
    return ports.filter((_, index) => replies[index] !== null);
  }

  /** Waits until every backend is up on these data paths. */
  serves(paths: readonly string[]): Promise<void> {
    const read = async (): Promise<unknown[]> =>
      (await this.cluster.status(this.lab.host('n1'))).frontends.map((each, index) => {
        const isUp = each.backends.every(({ state }) => state === 'up');
        return isUp && each.dataPath === paths[index]
          ? (each.dataPathTrouble ?? each.dataPath)
          : each;
      });
    return untilEqual('healthy frontends', read, paths);
  }

  restrict(allowedSources?: readonly string[]): Promise<void> {
    const tcp = { backends: { members: { port: 8000 } }, healthCheck: { type: 'tcp' } };
    const server = { address: this.addressOf(this.lab.host('n2')), port: 8000 };
    const udp = { protocol: 'udp', backends: { static: [server] } };
    const frontends = PATHS.map((path, index) => ({
      ...(PORTS[index]?.endsWith('/udp') ? udp : tcp),
      dataPath: path === 'relay' ? 'auto' : path,
      allowedSources,
    }));
    return this.apply(100, frontends);
  }
}

async function proxyProtocol(it: Fixture): Promise<void> {
  const frontends = [
    { type: 'http' },
    { type: 'http', port: 8000 },
    { type: 'https', port: 8002, proxyProtocol: true },
  ].flatMap((healthCheck) =>
    ['v1', 'v2'].map((proxyProtocol) => ({
      proxyProtocol,
      healthCheck,
      backends: { members: { port: 8001 } },
    })),
  );
  await it.apply(80, frontends);
  await it.serves(frontends.map(() => 'proxy'));
  const ports = frontends.map((_, index) => String(80 + index));
  const seen = async (): Promise<unknown> =>
    (await it.ask(it.listed, ports)).map((reply) => reply?.slice(3));
  await untilEqual(
    'the addresses',
    seen,
    ports.map((port) => `${it.listed} ${it.vip} ${port}`),
  );
}

async function backups(it: Fixture): Promise<void> {
  const { hosts } = it.lab;
  const [primary, firstBackup] = hosts.map((host) => haproxy(host, 'check', ['8003']));
  const servers = hosts.map((host, index) => ({
    address: it.addressOf(host),
    port: 8000,
    backup: index > 0,
  }));
  const healthCheck = { type: 'http', port: 8003, interval: '300ms' };
  await it.apply(90, [
    { dataPath: 'nftables', healthCheck, backends: { static: servers } },
    { dataPath: 'proxy', healthCheck, backends: { static: servers } },
    { healthCheck, backends: { static: servers, allBackups: true } },
  ]);
  const used = async (): Promise<string[]> => {
    const replies = await it.ask(
      it.listed,
      ['90', '91', '92'].flatMap((port) => Array(6).fill(port)),
    );
    const names = replies.map((reply) => reply?.slice(0, 2) ?? 'none');
    return [0, 6, 12].map((at) => [...new Set(names.slice(at, at + 6))].sort().join());
  };
  await untilEqual('the primary', used, ['n1', 'n1', 'n1']);
  await primary?.stop();
  await untilEqual('the backups', used, ['n2', 'n2', 'n2,n3']);
  await firstBackup?.stop();
  await untilEqual('the second backup', used, ['n3', 'n3', 'n3']);
  haproxy(it.lab.host('n1'), 'check', ['8003']);
  await untilEqual('the primary again', used, ['n1', 'n1', 'n1']);
}

async function allowList(it: Fixture): Promise<void> {
  await it.restrict([it.subnet, it.listed, it.isIpv6 ? '0.0.0.0/0' : '::/0']);
  // No member is listed, and `auto` still gets its self-test through.
  await it.serves(PATHS);
  await untilEqual('the listed client', () => it.served(it.listed), PORTS);
  const member = it.lab.host('n3');
  const others = [it.served(it.unlisted), it.served(it.addressOf(member), PORTS, member)];
  assert.deepEqual(await Promise.all(others), [[], []]);
}

async function flushedRuleset(it: Fixture): Promise<void> {
  const holder = it.lab.host('n1');
  const requests = [process.execPath, ASK, it.unlisted, it.vip, '300', ...PORTS];
  holder.pauseAgent();
  try {
    await run(holder, 'nft flush ruleset');
    assert.deepEqual(
      JSON.parse((await it.lab.client.exec(requests)).stdout),
      PORTS.map(() => null),
    );
  } finally {
    holder.resumeAgent();
  }
  await untilEqual('the listed client', () => it.served(it.listed), PORTS);
  assert.deepEqual(await it.served(it.unlisted), []);
}

async function outdatedMember(it: Fixture): Promise<void> {
  await it.restrict();
  await it.serves(PATHS);
  await untilEqual('every client', () => it.served(it.unlisted), PORTS);
  await it.lab.host('n3').stopAgent();
  await it.restrict([it.subnet]);
  const relayed = Array(30).fill('100');
  await untilEqual('the new list', () => it.served(it.unlisted, relayed), []);
  const reachesIt = async (): Promise<boolean> =>
    (await it.ask(it.listed, relayed)).some((reply) => reply?.startsWith('n3'));
  await untilEqual('the stopped member to serve', reachesIt, true);
  assert.deepEqual(await it.served(it.unlisted, relayed), []);
}

for (const isIpv6 of [false, true]) {
  describe(isIpv6 ? 'IPv6' : 'IPv4', () => {
    const it = new Fixture(isIpv6);
    before(() => it.start());
    after(() => it.lab.close());
    test('clients and health checks send the PROXY protocol', () => proxyProtocol(it));
    if (!isIpv6)
      test('backups serve only while the primary fails its check port', () => backups(it));
    test('every data path serves only allowed sources', () => allowList(it));
    if (!isIpv6) test('flushing the ruleset lets no other client in', () => flushedRuleset(it));
    test('a member with an outdated list lets no other client in', () => outdatedMember(it));
  });
}
