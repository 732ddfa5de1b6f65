/** Outages and warnings that must follow from the host's real state. */
import assert from 'node:assert/strict';
import { copyFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { statusOf } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { createLab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { untilHealthy, untilStatus } from '../harness/service.ts';

test('a dual-stack host', async (t) => {
  await using lab = await createLab({ hosts: 1, ipv6: true });
  const n1 = lab.host('n1');
  await ApiServer.startAll(lab.hosts);
  await Cluster.form(lab, { members: 1 });
  await untilHealthy([n1]);

  await t.test('removing one VIP is no outage of the others', async () => {
    const extra = '10.77.0.150';
    await n1.must(['vip', 'add', extra]);
    await untilStatus(n1, 'the new VIP', ({ vips }) => vips.every(({ heldHere }) => heldHere));
    const downtime = async (): Promise<unknown> => (await statusOf(n1)).vips[0]?.unanswered?.dayMs;
    const before = await downtime();
    assert.equal(typeof before, 'number');
    await n1.must(['vip', 'remove', extra, '--yes']);
    await lasting(2_000);
    assert.equal(await downtime(), before);
  });

  await t.test('doctor warns of a kubelet that can register the IPv6 VIP', async () => {
    const program = join(n1.directory, 'kubelet');
    copyFileSync('/bin/sh', program);
    const idle = [program, '-c', 'echo started; sleep 600; exit', 'kubelet'];
    const warnsOf = async (...flags: string[]): Promise<boolean> => {
      const kubelet = n1.spawn([...idle, ...flags], { log: `kubelet${flags.length}` });
      await until(() => kubelet.log().includes('started'), { what: 'the stand-in for kubelet' });
      const { stdout } = await n1.cli(['doctor']);
      kubelet.signalGroup('SIGKILL');
      await kubelet.ended;
      return /WARN +vip-node-ip +Kubernetes chooses the node IP/.test(stdout);
    };
    await shell(n1, 'ip route flush exact 0.0.0.0/0');
    assert.equal(await warnsOf(), true);
    assert.equal(await warnsOf('--node-ip', `${n1.address6}`), false);
    await shell(n1, `ip route add default via ${lab.client.address}`);
    assert.equal(await warnsOf('-v', '2', '--fail-swap-on'), false);
    assert.equal(await warnsOf('--node-ip=::'), true);
  });

  await t.test('pool add counts the on-link route of a /128 as a subnet', async () => {
    await shell(n1, 'ip addr add fd78::11/128 dev eth0 nodad');
    const add = async (name: string, range: string): Promise<string> =>
      (await n1.cli(['pool', 'add', name, range])).stderr;
    assert.match(await add('before', 'fd78::1:0/120'), /no subnet of this host contains/);
    await shell(n1, 'ip route add fd78::/64 dev eth0 proto ra');
    assert.equal(await add('after', 'fd78::2:0/120'), '');
  });
});
