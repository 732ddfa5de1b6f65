/**
 * A device that is no member has the address of a VIP, in IPv4 and IPv6. The lab's client is that
 * device, and n4 is a client of the VIPs.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { cached, Dump } from '../harness/client-view.ts';
import { until } from '../harness/clock.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { changeSpec, SpecDraft } from '../harness/spec.ts';

const scenario = scenarios({ hosts: 4, members: 3, ipv6: true });
const SECOND = '10.77.0.101';

/** Gives the device these addresses, until the result is disposed. */
async function deviceHas({ lab }: Scene, ...addresses: string[]): Promise<AsyncDisposable> {
  const change = async (verb: 'add' | 'del'): Promise<void> => {
    for (const address of addresses) {
      const rest = address.includes(':') ? [`${address}/64`, 'nodad'] : [`${address}/24`];
      await must(['ip', '-n', lab.client.namespace, 'addr', verb, ...rest, 'dev', 'eth0']);
    }
  };
  await change('add');
  return { [Symbol.asyncDispose]: () => change('del') };
}

function leaderWarns({ cluster }: Scene, says: string): Promise<StatusDocument> {
  return until(
    async () => {
      const leader = await cluster.leader();
      const status = leader === null ? undefined : await cluster.status(leader);
      return status?.warnings.join().includes(says) ? status : undefined;
    },
    { what: `the leader to say: ${says}` },
  );
}

/** Adds a second VIP, and removes it when the result is disposed. */
async function secondVip(scene: Scene, onConflict: string): Promise<AsyncDisposable> {
  await changeSpec(scene, (spec) => spec.vips.unshift({ address: SECOND, onConflict }));
  await scene.cluster.settled();
  return { [Symbol.asyncDispose]: () => changeSpec(scene, (spec) => spec.vips.shift()) };
}

scenario('the VIPs fail over although a device has them, and status names it', async (scene) => {
  const { lab, observer, cluster } = scene;
  const client = lab.host('n4');
  await using traffic = await scene.traffic({ everyMs: 20 }, client);
  await using _device = await deviceHas(scene, ...lab.vips);
  await using dump = await Dump.start(client, `icmp6 and ether src ${lab.client.mac}`);

  for (const fault of ['restart', 'power loss']) {
    const holder = await scene.holder();
    if (fault === 'restart') await holder.stopAgent();
    else await Promise.all([lab.switch.cut(holder.name), holder.killAgent()]);
    for (const vip of lab.vips) {
      await observer.waitForHolder(vip, (host) => host !== holder.name);
      await leaderWarns(scene, `${vip} is also in use by ${lab.client.mac}`);
    }
    await traffic.forget();
    await until(async () => (await traffic.report()).successes.length >= 30, {
      what: `30 connections after the ${fault}`,
    });
    assert.equal(await cached(client, lab.vip), (await scene.holder()).mac);
    await lab.switch.heal();
    await holder.startAgent();
    await cluster.settled();
  }

  assert.doesNotMatch(dump.text, /> ff02::1: .*advertisement/, 'a probe has misled all clients');
});

scenario(
  'the VIPs come back when all agents restart, although a device has them',
  async (scene) => {
    const { lab, observer, cluster } = scene;
    await until(
      () => cluster.hosts.every(({ dataDir }) => existsSync(join(dataDir, 'recent-vips'))),
      {
        what: 'the records',
      },
    );
    await using _device = await deviceHas(scene, ...lab.vips);
    const holder = await scene.holder();

    await Promise.all(cluster.hosts.map((host) => host.killAgent()));
    await Promise.all(cluster.hosts.filter((it) => it !== holder).map((host) => host.startAgent()));

    for (const vip of lab.vips) await observer.waitForHolder(vip, (host) => host !== holder.name);
    await holder.startAgent();
  },
);

scenario('a second VIP that a device also has fails over too', async (scene) => {
  const { lab, observer } = scene;
  await using _vip = await secondVip(scene, 'defend');
  await using _device = await deviceHas(scene, SECOND);
  const holder = await scene.holder();

  await holder.stopAgent();
  await observer.waitForHolder(lab.vip, (host) => host !== holder.name);

  const { vips } = await leaderWarns(scene, `${SECOND} is also in use by ${lab.client.mac}`);
  assert.ok(vips.every(({ heldHere }) => heldHere));
  await holder.startAgent();
});

scenario('with `yield`, a failover leaves that one VIP to the device', async (scene) => {
  const { lab, observer, cluster } = scene;
  await using _vip = await secondVip(scene, 'yield');
  {
    await using _device = await deviceHas(scene, SECOND);
    const holder = await scene.holder();

    await holder.stopAgent();
    await observer.waitForHolder(lab.vip, (host) => host !== holder.name);

    const says = `does not hold ${SECOND}: a non-member host, ${lab.client.mac}, answers`;
    const { vips, self } = await leaderWarns(scene, says);
    const held = vips.filter(({ heldHere }) => heldHere).map(({ address }) => address);
    assert.deepEqual(held, lab.vips);
    assert.equal(self.eligible, true);
    await holder.startAgent();
  }
  await cluster.settled();
});

scenario('`vip add` and `apply` refuse the address of a device, and name it', async (scene) => {
  const { lab, cluster } = scene;
  const before = await cluster.settled();
  const follower = cluster.hosts.find(({ name }) => name !== before.self.name);
  assert.ok(follower !== undefined);
  await using _device = await deviceHas(scene, SECOND, 'fd77::101');

  const added = await follower.cli(['vip', 'add', SECOND]);
  const draft = await SpecDraft.read(scene);
  const applied = await draft.apply((spec) => spec.vips.push({ address: 'fd77::101' }));

  for (const { code, stderr } of [added, applied]) {
    assert.equal(code, 1);
    assert.match(
      stderr,
      new RegExp(`answers already, from ${lab.client.mac}; nothing was changed`),
    );
  }
  const { cluster: after } = await cluster.settled();
  assert.deepEqual([after.revision, after.term], [before.cluster.revision, before.cluster.term]);
});

scenario(
  'a VIP that no member has an interface for does not take the others down',
  async (scene) => {
    const { lab, observer } = scene;
    const holder = await scene.holder();
    await using _vip = {
      [Symbol.asyncDispose]: () => changeSpec(scene, (spec) => spec.vips.pop()),
    };

    await holder.must(['vip', 'add', '192.168.9.9']);
    const { vips, cluster } = await leaderWarns(scene, 'does not hold 192.168.9.9');
    const held = vips.filter(({ heldHere }) => heldHere).map(({ address }) => address);
    assert.deepEqual(held, lab.vips);
    assert.equal(cluster.failuresLeft, 0);

    await holder.killAgent();
    await observer.waitForHolder(lab.vip, (host) => host !== holder.name);
    await holder.startAgent();
  },
);
