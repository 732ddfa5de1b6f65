/**
 * No client hangs after a move on any data path, wherever it runs. The hosts have a CNI's filters,
 * and the agents have the unit's capabilities.
 */

import assert from 'node:assert/strict';
import { suite } from 'node:test';
import { statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { dropUnknownFlows } from '../harness/cni-rules.ts';
import type { Host } from '../harness/host.ts';
import type { Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';
import { addPodNetwork, ThreeClients, untilDataPath } from '../harness/three-clients.ts';

const sh = (host: Host, script: string): Promise<string> =>
  must(inNamespace(host.namespace, ['sh', '-ec', script]));

/** Kernel data paths need members with addresses of the VIP's family. */
async function form(lab: Lab, vip: string): Promise<Cluster> {
  const isIpv6 = vip.includes(':');
  const addressOf = (host: Host): string => (isIpv6 ? `${host.address6}` : host.address);
  const advertise = (host: Host): string[] => ['--advertise', addressOf(host)];
  await addPodNetwork({ lab });
  const filters = dropUnknownFlows(addressOf(lab.client));
  for (const host of lab.hosts) {
    host.agentWrapper = asUnit([host.directory]);
    await sh(host, ['tc qdisc add dev eth0 clsact', ...filters].join('\n'));
  }
  const first = lab.host('n1');
  const cluster = await Cluster.initialise(lab, first, advertise(first));
  await Promise.all(lab.hosts.slice(1).map((host) => cluster.join(host, first, advertise(host))));
  await cluster.settled();
  return cluster;
}

async function move(
  { lab, observer }: Scene,
  holder: Host,
  how: 'transfer' | 'kill',
  { cleansUp = false } = {},
): Promise<void> {
  await (how === 'kill' ? holder.killAgent() : holder.must(['transfer']));
  // As the unit's ExecStopPost does: at once, because it finds connections by the expiring address.
  if (cleansUp) await holder.must(['cleanup']);
  for (const vip of lab.vips) await observer.waitForHolder(vip, (name) => name !== holder.name);
}

function scenariosFor(vip: string): void {
  const scenario = scenarios({ ipv6: true, form: (lab) => form(lab, vip) });

  for (const how of ['transfer', 'kill'] as const) {
    scenario(`relay: all connections survive a ${how}, and no route is left`, async (scene) => {
      await untilDataPath(scene, 'relay', vip);
      const holder = await scene.holder();
      const routes = (): Promise<string> => sh(holder, 'ip route show table all proto static');
      await using clients = await ThreeClients.open(scene.lab, holder, vip);
      assert.match(await routes(), /holdfast-src/);
      await move(scene, holder, how);
      assert.equal(await routes(), '');
      await clients.assertAlive();
      if (how === 'kill') await holder.startAgent();
      await scene.cluster.settled();
      await clients.assertAlive();
    });
  }

  scenario(
    'after a fallback to the proxy, doctor names the cost and no client hangs',
    async (scene) => {
      for (const host of scene.lab.hosts) {
        await sh(
          host,
          'iptables -A INPUT -s 192.0.2.7 -j DROP; ip6tables -A INPUT -s 2001:db8::7 -j DROP',
        );
      }
      await untilDataPath(scene, 'proxy', vip);
      const holder = await scene.holder();
      const { stdout } = await holder.cli(['doctor', '-o', 'json']);
      assert.match(
        stdout,
        /uses proxy instead of relay, so its connections are reset.*filters by source/,
      );
      await using clients = await ThreeClients.open(scene.lab, holder, vip);
      await move(scene, holder, 'transfer');
      await clients.assertNoneHangs();
    },
  );

  for (const [dataPath, how] of [
    ['proxy', 'transfer'],
    ['nftables', 'transfer'],
    ['nftables', 'kill'],
  ] as const) {
    scenario(
      `${dataPath}: a ${how} ends the holder's own connections while they are idle`,
      async (scene) => {
        for (const host of scene.lab.hosts) await sh(host, 'iptables -F INPUT; ip6tables -F INPUT');
        await changeSpec(scene, (spec) => {
          spec.frontends = [
            {
              name: 'api',
              vip,
              port: apiServerPort,
              dataPath,
              backends: { members: { port: apiServerPort } },
            },
          ];
        });
        await untilDataPath(scene, dataPath, vip);
        const holder = await scene.holder();
        await using clients = await ThreeClients.open(scene.lab, holder, vip);
        await move(scene, holder, how, { cleansUp: how === 'kill' });
        await clients.untilEnded('holder');
        if (how === 'kill') await holder.startAgent();
        await clients.assertNoneHangs();
      },
    );
  }
}

suite('IPv4', () => scenariosFor('10.77.0.100'));
suite('IPv6', () => scenariosFor('fd77::100'));

/** Waits until so many other members have answered the host's self-test of the relay. */
async function untilRelays(host: Host, members: number): Promise<void> {
  let reason = '';
  await until(
    async () => {
      const [frontend] = (await statusOf(host)).frontends;
      reason = frontend?.dataPathReason ?? '';
      return frontend?.dataPath === 'relay' && reason.match(/\bn\d\b/g)?.length === members;
    },
    { everyMs: 200, what: `the relay of ${host.name}`, saw: () => reason },
  );
}

suite('a host that joins', () => {
  const scenario = scenarios({ hosts: 4, members: 3, ipv6: true, prepare: addPodNetwork });

  scenario('keeps the relayed connections of its processes and pods', async (scene) => {
    const holder = await scene.holder();
    await untilRelays(holder, 2);
    const joiner = scene.lab.host('n4');
    await using clients = await ThreeClients.open(scene.lab, joiner);
    await scene.cluster.join(joiner);
    for (const host of scene.lab.hosts) await untilRelays(host, 3);
    await clients.assertAlive();
  });
});
