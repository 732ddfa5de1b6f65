/**
 * Other programs have also configured the VIPs on members: with another prefix length, on another
 * NIC, or by a leftover keepalived. Operators are warned, and only the holder replies, whether the
 * other agents are running, stopped or killed.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { DoctorDocument } from '../../../src/cli/doctor/check.ts';
import { statusOf } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { arping } from '../harness/client-view.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { startKeepalived } from '../harness/keepalived.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { assertReached } from '../harness/reach.ts';
import { addSecondCard, batch } from '../harness/second-card.ts';

let lab: Lab;
let cluster: Cluster;
let observer: Observer;
let first: Host;
let netplan: Host;
let twoCards: Host;

/** As netplan would: with the subnet's prefix, on the VIP's NIC. */
const byNetplan = ['addr add 10.77.0.100/24 dev eth0', 'addr add fd77::100/64 dev eth0 nodad'];
const onOtherCard = ['addr add 10.77.0.100/32 dev eth1', 'addr add fd77::100/64 dev eth1 nodad'];

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  [first, netplan, twoCards] = lab.hosts as [Host, Host, Host];
  await addSecondCard(lab, twoCards);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  cluster = await Cluster.initialise(lab, first);
  await cluster.join(twoCards);
});
after(() => lab?.close());

function scenario(name: string, play: () => Promise<void>): void {
  test(name, async () => {
    try {
      await play();
    } catch (error) {
      throw new Error(`${error instanceof Error ? error.message : error}\n${logTails(lab)}`);
    }
  });
}

/** Only the holder has replied since the last check, and only it replies now. */
async function assertOneAnswers(holder: Host): Promise<void> {
  assert.deepEqual(await arping(lab.client, lab.vip), [holder.mac]);
  for (const vip of lab.vips) {
    const report = await observer.report(vip);
    assertNeverTwo(report);
    assert.deepEqual([...new Set(report.records.map(({ host }) => host))], [holder.name]);
  }
}

/** The unit's cleanup after an agent exit keeps the fence. */
async function assertMuteWithoutAgent(host: Host): Promise<void> {
  assert.match(await host.must(['cleanup']), /kept the fence: 10.77.0.100/);
  await assertOneAnswers(first);
  await host.startAgent();
  await cluster.settled();
  await assertOneAnswers(first);
}

/** Until the wire agrees, too. */
async function transferTo(host: Host): Promise<void> {
  await moveTo(host);
  for (const vip of lab.vips) {
    await observer.waitForHolder(vip, (name) => name === host.name);
  }
}

scenario('init refuses an address that the host has, and says where it may come from', async () => {
  const { client } = lab;
  await batch(client.namespace, ['addr add 10.77.0.200/24 dev eth0']);
  const { code, stderr } = await client.cli(['init', '--vip', '10.77.0.200']);

  assert.equal(code, 1);
  assert.match(stderr, /ip addr del 10.77.0.200\/24 dev eth0.*netplan/);
  await batch(client.namespace, ['addr del 10.77.0.200/24 dev eth0']);
});

scenario("init does not offer to delete the host's only address", async () => {
  const { client } = lab;
  const { code, stderr } = await client.cli(['init', '--vip', client.address]);

  assert.equal(code, 1);
  assert.match(stderr, /the only address of eth0; choose an unused address/);
  assert.doesNotMatch(stderr, /ip addr del|holdfast cleanup/);
});

scenario('join warns, and status and doctor do as long as the address is there', async () => {
  await batch(netplan.namespace, byNetplan);
  // A control: without the fence, the host does reply.
  assert.ok((await arping(lab.client, lab.vip)).includes(netplan.mac));
  const joined = await netplan.cli(cluster.joinArgs(netplan, first));
  assert.equal(joined.code, 0);
  const cure = /ip addr del 10.77.0.100\/24 dev eth0.*netplan/;
  assert.match(joined.stderr, cure);

  await netplan.startAgent();
  cluster.count(netplan);
  await cluster.settled();
  assert.match((await statusOf(netplan)).warnings.join('\n'), cure);
  const found = await until(() => unmanagedFound(netplan), {
    everyMs: 100,
    what: 'doctor to tell of the address',
  });
  assert.match(found, /10.77.0.100 is configured on eth0 outside Holdfast: .*ip addr del/);
});

/** A busy agent may not answer `doctor` in time, which then knows of no VIP. */
async function unmanagedFound(host: Host): Promise<string | undefined> {
  const { stdout } = await host.cli(['doctor', '-o', 'json']);
  const { checks } = JSON.parse(stdout) as DoctorDocument;
  const found = checks.find(({ name }) => name === 'foreign-address');
  return found === undefined ? undefined : `${found.message}: ${found.hint}`;
}

scenario('such a host is fenced whether its agent runs, stops or dies', async () => {
  await batch(twoCards.namespace, onOtherCard);
  await until(async () => (await statusOf(twoCards)).warnings.join().includes('dev eth1'), {
    everyMs: 50,
    what: 'status to tell of the address on the other card',
  });
  await observer.forget();
  await assertReached(first, [...lab.hosts, lab.client], lab.vips);
  await assertOneAnswers(first);
  await netplan.stopAgent();
  await assertMuteWithoutAgent(netplan);
  await twoCards.killAgent();
  await assertMuteWithoutAgent(twoCards);
});

scenario('it can hold the VIPs itself, even alongside a leftover keepalived', async () => {
  await batch(netplan.namespace, ['addr del 10.77.0.100/24 dev eth0']);
  const [daemon] = startKeepalived([netplan], { vip: lab.vip, advertSeconds: 1 }).values();
  const isSet = async (): Promise<boolean> =>
    /inet 10\.77\.0\.100\/24/.test((await netplan.exec(['ip', 'addr'])).stdout);
  await until(isSet, { everyMs: 50, what: 'keepalived to set the VIP' });
  await assertOneAnswers(first);
  await transferTo(netplan);
  await cluster.settled();
  await assertReached(netplan, [...lab.hosts, lab.client], lab.vips);
  await transferTo(first);
  await until(isSet, { everyMs: 50, what: 'keepalived to set the VIP again' });
  await netplan.stopAgent();
  await netplan.must(['cleanup']);
  await observer.forget();
  await assertOneAnswers(first);
  // The host keeps its own address, whichever address came first.
  assert.match((await netplan.exec(['ip', 'addr'])).stdout, new RegExp(`${netplan.address}/24`));
  await daemon?.stop();
});
