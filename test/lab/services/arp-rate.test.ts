/**
 * No switch port carries more than 15 ARP or NDP packets in a second, with eight spread VIPs per
 * family on four members, a real API server, kube-proxy and a client. The cluster starts on the
 * latest release.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Networks } from '../harness/networks.ts';
import { PortCounter } from '../harness/port-counter.ts';
import { buildRelease, latestRelease } from '../harness/released-build.ts';
import { Sampler } from '../harness/sampler.ts';
import { untilStatus } from '../harness/service.ts';
import { SpreadCluster } from '../harness/spread-cluster.ts';

const services = Array.from({ length: 8 }, (_, at) => [`10.77.0.23${at}`, `fd77::23${at}`]);
const web = services[0] ?? [];
/** Includes a periodic announcement of every VIP. */
const IDLE_MS = 11_000;
const OBSERVE_MS = 5_000;

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;
let counter: PortCounter;
let current: string;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  current = lab.host('n1').program;
  const released = await buildRelease(latestRelease);
  for (const host of lab.hosts) host.program = released;
  cluster = await SpreadCluster.form(lab);
  [client, counter] = await Promise.all([Sampler.start(lab.client), PortCounter.start(lab)]);
  await Promise.all(services.map((vips, at) => cluster.expose(`web${at}`, vips)));
  await client.untilNodes(web, 'n2,n3,n4');
});
after(() => lab?.close());

async function startTraffic(): Promise<ServiceTraffic> {
  const traffic = await ServiceTraffic.start(lab, web, {
    keptAtOnce: 15,
    silenceTimeoutMs: patienceMs,
  });
  await traffic.served(15);
  return traffic;
}

async function assertUnharmed(traffic: ServiceTraffic): Promise<void> {
  await traffic.served(10);
  await traffic.settled();
  for (const vip of web) assert.deepEqual(harm(await traffic.report(vip)), {}, vip);
}

async function start(host: Host): Promise<void> {
  await host.startAgent();
  await untilStatus(host, 'spreading', ({ services }) => Boolean(services?.spread?.here.length));
}

async function restartAll(traffic: ServiceTraffic): Promise<void> {
  for (const host of lab.hosts.toReversed()) {
    await host.stopAgent(60_000);
    await assertUnharmed(traffic);
    host.program = current;
    await start(host);
    await assertUnharmed(traffic);
  }
}

test('connections survive the upgrade from the latest release', async () => {
  await using traffic = await startTraffic();
  await restartAll(traffic);
  await client.untilNodes(web, 'n2,n3,n4');
});

test('idle', async (t) => {
  await lab.host('n1').must(['service', 'rebalance']);
  await using traffic = await startTraffic();
  await counter.take();
  await sleep(IDLE_MS);
  const { stdout } = await lab.host('n1').cli(['service', 'check', 'web0']);
  assert.equal(stdout.match(/^holder .* OK +n\d, state held/gm)?.length, 2, stdout);
  assert.equal(stdout.match(/^arp .* OK /gm)?.length, 2, stdout);
  await counter.assertQuiet(t, lab.hosts);
  await assertUnharmed(traffic);
});

test('in a rolling restart', async (t) => {
  await using traffic = await startTraffic();
  await restartAll(traffic);
  await counter.assertQuiet(t, lab.hosts);
});

test('with a stopped agent, whose node still serves', async (t) => {
  await using traffic = await startTraffic();
  await lab.host('n4').stopAgent(60_000);
  await sleep(OBSERVE_MS);
  await client.untilNodes(web, 'n2,n3,n4');
  await assertUnharmed(traffic);
  await counter.assertQuiet(t, lab.hosts);
  await start(lab.host('n4'));
});

test('without a quorum, also when a holder dies', async (t) => {
  await lab.host('n1').must(['service', 'rebalance']);
  await using traffic = await startTraffic();
  const holder = await cluster.holderOf(web[0] ?? '');
  await sleep(OBSERVE_MS);
  await counter.take();
  await lab.host('n1').killAgent();
  await sleep(OBSERVE_MS);
  await assertUnharmed(traffic);
  await lab.switch.cut(holder.name);
  const others = cluster.workers.filter((it) => it !== holder);
  await client.untilNodes(services.flat(), others.map(({ name }) => name).join());
  await counter.assertQuiet(t, lab.hosts);
  await lab.switch.heal();
  await start(lab.host('n1'));
});

test('behind an anti-spoofing filter, a dead member is still told from a live one', async (t) => {
  const silentOn = async (host: Host): Promise<string> => {
    const { services } = await untilStatus(host, 'a status', () => true);
    const leftOut = services?.spread?.leftOut ?? [];
    return leftOut.flatMap(({ name, reason }) => (/pool's link/.test(reason) ? name : [])).join();
  };
  const n1 = lab.host('n1');
  await client.untilNodes(web, 'n2,n3,n4');
  await sleep(OBSERVE_MS);
  await counter.take();
  await new Networks(lab).antiSpoofing(lab.hosts);
  await sleep(OBSERVE_MS);
  assert.equal(await silentOn(n1), '');
  await counter.assertQuiet(t, lab.hosts);
  await lab.switch.cut('n4');
  await until(async () => (await silentOn(n1)) === 'n4', { everyMs: 200, what: 'n4 to be silent' });
  await lab.switch.heal();
  await until(async () => (await silentOn(n1)) === '', { everyMs: 200, what: 'n4 to be heard' });
});
