/**
 * A host that has lost its connections answers pings: it has rebooted, or all its programs hang.
 * Its idle clients must be reset when they send. The API server and kube-proxy are real.
 */
import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { withAgentOf } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { replaceNetworkStack } from '../harness/network-stack.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { pauseHost } from '../harness/pause.ts';
import { addPod } from '../harness/pods.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { Sampler, startServicePod } from '../harness/sampler.ts';
import { must } from '../harness/shell.ts';
import { HTTP_PORT, POD_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';

const COUNT = 24;
/** Longer than a grant and the grace together. */
const OFF_MS = 8_000;
/** A reboot that makes the host suspect, and that ends within the grace if the machine is fast. */
const QUICK_OFF_MS = 4_500;
/** Several rounds of the members' pings. */
const NOTICED_MS = 2_500;
/** Longer than an agent may be absent from a Node that is not ready. */
const HUNG_MS = 14_000;
const plain = ['10.77.0.201', 'fd77::201'];
const spread = ['10.77.0.230', 'fd77::230'];
const allAnswered = { answered: COUNT, ended: {}, silent: 0 };

let lab: Lab;
let cluster: SpreadCluster;
let sampler: Sampler;
let observer: Observer;
let nextPort = 10_000;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  await startServers(cluster.workers);
  await cluster.expose('plain', plain);
  await cluster.expose('spread', spread);
  sampler = await Sampler.start(lab.client);
  observer = await Observer.start(lab, plain, 50);
  await withAgentOf(lab.host('n1'), async (agent) => {
    const document = await agent.getSpec({ local: false });
    const spec = { ...(document.spec as object), timing: 'balanced' };
    await agent.applySpec({ document: { ...document, spec }, dryRun: false, yes: true });
  });
});
after(() => lab?.close());

function startServers(hosts: readonly Host[]): Promise<unknown> {
  return ApiServer.startAll(hosts, HTTP_PORT, undefined, (it) => podOf(it).namespace);
}

async function placePods(service: string, ...names: string[]): Promise<void> {
  await cluster.scale(service, Object.fromEntries(names.map((name) => [name, 1])));
}

/** n2 holds the plain VIPs, and n3 is next. n4 holds the spread ones, and n2 gets a share. */
async function arrange(): Promise<Host> {
  await placePods('plain', 'n2');
  await placePods('spread', 'n4');
  for (const vip of spread) {
    await until(async () => (await cluster.holderOf(vip)).name === 'n4', { what: `${vip} on n4` });
  }
  await sampler.untilNodes(plain, 'n2');
  await placePods('plain', 'n2', 'n3');
  await placePods('spread', 'n2', 'n4');
  await sampler.untilNodes(spread, 'n2,n4');
  await observer.forget();
  return lab.host('n2');
}

/** Idle connections to each VIP, the plain ones first. */
function hold(t: TestContext): Promise<Held[]> {
  const open = async (address: string): Promise<Held> => {
    nextPort += 100;
    const config = { address, port: HTTP_PORT, count: COUNT, firstPort: nextPort };
    const held = await Held.open(lab.client, config);
    t.after(() => held.stop());
    return held;
  };
  return Promise.all([...plain, ...spread].map(open));
}

async function assertAnswered(clients: readonly Held[]): Promise<void> {
  const reports = await Promise.all(clients.map((held) => held.speak()));
  assert.deepEqual(reports, Array(clients.length).fill(allAnswered));
}

/** The connections to n2 are reset, and all others are answered. */
async function assertReset(clients: readonly Held[]): Promise<void> {
  const outcome = async (held: Held): Promise<object> => {
    const { silent } = await held.speak();
    return { silent, ends: Object.keys((await held.report()).ends) };
  };
  assert.deepEqual(
    await Promise.all(clients.map(outcome)),
    Array(clients.length).fill({ silent: 0, ends: ['n2 ECONNRESET'] }),
  );
}

async function untilMoved(): Promise<void> {
  for (const vip of plain) {
    await observer.waitForHolder(vip, (name) => name === 'n3');
    assertNeverTwo(await observer.report(vip));
  }
}

/** Afterward, only the kernel runs. It does not forward, so it drops the packets for a VIP. */
async function reset(t: TestContext, host: Host, offMs = OFF_MS): Promise<void> {
  await shell(host, 'ip link set eth0 down');
  const off = lasting(offMs);
  await host.killAll();
  await must(['ip', 'netns', 'del', podOf(host).namespace]);
  await replaceNetworkStack(lab, host);
  await off;
  await host.configure({ forwards: false });
  t.after(async () => {
    await addPod(lab, host, 2);
    startServicePod(host, podOf(host).namespace, POD_PORT);
    await startServers([host]);
  });
  await lasting(NOTICED_MS);
}

async function bootWithoutPods(host: Host): Promise<void> {
  await placePods('plain', 'n3');
  await placePods('spread', 'n4');
  cluster.base.startProxy(host);
  await host.startAgent();
  await lasting(NOTICED_MS);
}

function setReady({ name }: Host, status: string): Promise<unknown> {
  const patch = { status: { conditions: [{ type: 'Ready', status }] } };
  return cluster.base.api.call('PATCH', `/api/v1/nodes/${name}/status`, patch);
}

for (const offMs of [OFF_MS, QUICK_OFF_MS]) {
  test(`a holder is reset, and back after ${offMs} ms`, async (t) => {
    const host = await arrange();
    const [early, late] = [await hold(t), await hold(t)];
    await reset(t, host, offMs);
    await untilMoved();
    await t.test('its clients are reset while only its kernel runs', () => assertReset(early));
    await bootWithoutPods(host);
    await t.test('and when it is back without its pod', () => assertReset(late));
  });
}

test('a drained holder', async (t) => {
  const host = await arrange();
  const clients = await hold(t);
  await lab.host('n1').must(['member', 'drain', host.name]);
  t.after(() => lab.host('n1').must(['member', 'undrain', host.name]));
  await untilMoved();
  await t.test('keeps idle connections through a long pause and a new agent', async () => {
    await host.stopAgent();
    await host.startAgent();
    await lab.switch.silence(OFF_MS, [host.name]);
    await lasting(NOTICED_MS);
    await assertAnswered(clients);
  });
  await reset(t, host);
  await bootWithoutPods(host);
  await t.test('but not through a reboot', () => assertReset(clients));
});

test('a drained holder keeps idle connections', async (t) => {
  const host = await arrange();
  const clients = (await hold(t)).slice(0, plain.length);
  await lab.host('n1').must(['member', 'drain', host.name]);
  t.after(async () => {
    await host.startAgent();
    await lab.host('n1').must(['member', 'undrain', host.name]);
  });
  await untilMoved();
  const silence = lab.switch.silence(QUICK_OFF_MS, [host.name]);
  await lasting(QUICK_OFF_MS / 2);
  await host.killAgent();
  await silence;
  await lasting(NOTICED_MS);
  await t.test('if its agent ends during a silence', () => assertAnswered(clients));
  await pauseHost(lab, host);
  await lasting(NOTICED_MS);
  await t.test('and through a pause without its agent', () => assertAnswered(clients));
});

test('a holder hangs while its kernel answers', async (t) => {
  const host = await arrange();
  const clients = await hold(t);
  host.pauseAgent();
  await untilMoved();
  await lasting(HUNG_MS);
  await t.test('it keeps its connections while its Node is ready', () => assertAnswered(clients));
  host.signalAll('SIGSTOP');
  await setReady(host, 'Unknown');
  await placePods('plain', 'n3');
  await placePods('spread', 'n4');
  await t.test('and no longer', async () => {
    // Its kernel acknowledges what it gets, so the clients must send again by themselves.
    const haveEnded = async (held: Held): Promise<boolean> => (await held.speak(500)).silent === 0;
    for (const held of clients) await until(() => haveEnded(held), { what: 'resets' });
    await assertReset(clients);
  });
});
