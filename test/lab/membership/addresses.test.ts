/**
 * Members and backends known by DNS name, and hosts whose addresses change. The agents run with the
 * unit's privileges against a real dnsmasq. The cases build on each other.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { after, afterEach, before, test } from 'node:test';
import { dnsCacheFile, overridesFile } from '../../../src/config/address-files.ts';
import { relaying } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { DnsServer } from '../harness/dns.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { untilHealthy, untilServedBy, untilStatus, untilWarning } from '../harness/service.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';
import { Traffic } from '../harness/traffic.ts';
import { WorkerHost } from '../harness/worker-host.ts';

const names = ['n1', 'n2', 'n3'];
let lab: Lab;
let dns: DnsServer;
let servers: readonly ApiServer[];
let observer: Observer;
let cluster: Cluster;
let n1: Host;
let n2: Host;
let n3: Host;

before(async () => {
  lab = await createLab({ hosts: 5 });
  [n1, n2, n3] = lab.hosts as [Host, Host, Host];
  servers = await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  dns = await DnsServer.start(lab);
  for (const host of [n1, n2, n3]) {
    host.agentWrapper = asUnit([host.directory]);
    // The Debian installer writes such a line.
    dns.configure(host, host === n1 ? '127.0.1.1 n1.lab.test' : '');
    dns.set(`${host.name}.lab.test`, host.address);
  }
  cluster = await Cluster.initialise(lab, n1, ['--advertise', 'n1.lab.test']);
  for (const host of [n2, n3]) {
    await cluster.join(host, n1, ['--advertise', `${host.name}.lab.test`]);
  }
  await cluster.settled();
});
afterEach(async () => assertNeverTwo(await observer.report(lab.vip)));
after(() => lab.close());

async function servedBy(servers: readonly string[], address = lab.vip): Promise<void> {
  const target = { address, port: apiServerPort, everyMs: 20 };
  await using traffic = await Traffic.start(lab.client, target);
  await untilServedBy(traffic, servers);
}

async function setAddress({ namespace }: Host, address: string): Promise<void> {
  await must(['ip', '-n', namespace, '-4', 'addr', 'flush', 'dev', 'eth0']);
  await must(['ip', '-n', namespace, 'addr', 'add', `${address}/24`, 'dev', 'eth0']);
}

const stopAll = (): Promise<unknown> => Promise.all(cluster.hosts.map((h) => h.stopAgent()));
const startAll = (): Promise<unknown> => Promise.all(cluster.hosts.map((h) => h.startAgent()));

/** Runs the documented procedure, and waits until the cluster has replicated the new addresses. */
async function renumber(addresses: readonly string[]): Promise<void> {
  const assignments = names.map((name, index) => `${name}=${addresses[index]}`);
  for (const host of cluster.hosts) await host.must(['member', 'renumber', ...assignments]);
  await stopAll();
  await startAll();
  for (const host of cluster.hosts) {
    await untilStatus(host, 'the new addresses', ({ members }) =>
      members.every(({ name, address }) => address === `${addresses[names.indexOf(name)]}:7443`),
    );
    await until(() => !existsSync(overridesFile(host).path), { what: 'the overrides to expire' });
  }
}

test('members that advertise DNS names serve clients by relay', async () => {
  await untilHealthy(cluster.hosts);
  await relaying({ lab: { ...lab, hosts: cluster.hosts } });
  await servedBy(names);

  const { members, frontends } = await cluster.status(n1);
  assert.equal(members[0]?.address, 'n1.lab.test:7443');
  assert.equal(frontends[0]?.backends[0]?.address, n1.address);
  assert.match((await n1.cli(['vip', 'add', n2.address])).stderr, /n2.s own address/);
});

test('a named backend is reported until it resolves, and follows its record', async () => {
  await n1.must(['backend', 'add', 'api.lab.test:6443']);
  const status = await untilWarning(n1, /cannot resolve api\.lab\.test .* gets no traffic/);
  assert.equal(status.verdict, 'degraded');
  await servedBy(names);

  for (const server of ['n4', 'n5']) {
    dns.set('api.lab.test', lab.host(server).address);
    await servedBy([...names, server]);
  }
});

test('a worker learns each address of a name, and outlives the first', async () => {
  const [n4, n5] = [lab.host('n4').address, lab.host('n5').address];
  const { token } = (await n1.json(['token', 'create', '--local'])) as { token: string };
  const trust = ['--token', token, '--ca-hash', cluster.init.caHash];
  await lab.client.must(['local', 'join', n1.address, ...trust]);
  await using worker = new WorkerHost(lab.client);
  await worker.start();

  dns.set('api.lab.test', n4, n5);
  await servedBy([...names, 'n4', 'n5'], '127.0.0.1');
  await servers[3]?.setMode('refuse');
  await servedBy([...names, 'n5'], '127.0.0.1');
  dns.set('api.lab.test', n5);
  await untilHealthy(cluster.hosts);
  await servers[3]?.setMode('ok');
});

test('with DNS hung, the cluster restarts, serves and commits on the last answers', async () => {
  const isSaved = (host: Host): boolean =>
    dnsCacheFile(host).read().get('api.lab.test')?.[0] === lab.host('n5').address;
  await until(() => cluster.hosts.every(isSaved), { what: 'the answers to be saved' });
  using _hung = dns.hang();
  await stopAll();
  await startAll();

  await untilWarning(n1, /cannot resolve n2\.lab\.test .* last known address 10\.77\.0\.12/);
  await servedBy([...names, 'n5']);
  await n2.must(['backend', 'remove', 'api.lab.test']);
  await servedBy(names);
});

test('a named member follows its DNS record without a restart', async () => {
  const leader = await cluster.leader();
  const moved = leader === n3 ? n2 : n3;
  await setAddress(moved, '10.77.0.33');
  await untilWarning(moved, new RegExp(`this host advertises ${moved.address}, but none`));

  dns.set(`${moved.name}.lab.test`, '10.77.0.33');
  await untilHealthy(cluster.hosts);
  await servedBy(names);
});

test('member renumber rejects bad input and changes nothing', async () => {
  const config = readFileSync(`${n1.dataDir}/agent.yaml`, 'utf8');
  const cases: readonly [string, RegExp][] = [
    ['n2', /expected NAME=HOST/],
    ['n9=10.77.0.29', /no member named n9/],
    ['n1=10.77.0.22', /n1 is given twice/],
    ['n2=10.77.0.21', /n1 and n2 would both have/],
    [`n2=${lab.vip}`, /is a VIP/],
  ];
  for (const [assignment, error] of cases) {
    const { stderr } = await n1.cli(['member', 'renumber', 'n1=10.77.0.21', assignment]);
    assert.match(stderr, error);
  }
  assert.equal(readFileSync(`${n1.dataDir}/agent.yaml`, 'utf8'), config);
  assert.equal(existsSync(overridesFile(n1).path), false);
});

test('all hosts move to another subnet and keep their data', async () => {
  const spec = await n1.json(['get', 'spec']);
  const addresses = ['10.78.0.11', '10.78.0.12', '10.78.0.13'];
  for (const [index, address] of addresses.entries()) {
    await setAddress(lab.host(`n${index + 1}`), address);
  }
  await setAddress(lab.client, '10.78.0.50');
  await untilWarning(n2, /this host advertises .* `holdfast member renumber/);

  await renumber(addresses);
  assert.deepEqual(await n1.json(['get', 'spec']), spec);
  await changeSpec({ lab, cluster }, (draft) => {
    Object.assign(draft, JSON.parse(JSON.stringify(draft).replaceAll(lab.vip, '10.78.0.100')));
  });
  await untilHealthy(cluster.hosts);
  await servedBy(names, '10.78.0.100');
  assert.match(await n2.must(['events']), /n2 lost its advertised address/);
});

test('stopped hosts swap addresses, and a new host joins with the original token', async () => {
  await stopAll();
  await setAddress(n1, '10.78.0.12');
  await setAddress(n2, '10.78.0.11');
  // Stale ARP entries would only make the test slower.
  await must(['ip', '-n', n3.namespace, 'neigh', 'flush', 'all']);
  await renumber(['10.78.0.12', '10.78.0.11', '10.78.0.13']);
  await untilHealthy(cluster.hosts);

  const n4 = lab.host('n4');
  await setAddress(n4, '10.78.0.14');
  await n4.must(cluster.joinArgs(n4).with(1, '10.78.0.13:7443'));
  await n4.startAgent();
  await servedBy([...names, 'n4'], '10.78.0.100');
});
