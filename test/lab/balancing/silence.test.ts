/**
 * A host or the whole network is silent for a moment, and no connection to a frontend ends. The
 * exact durations are in the unit tests, on a virtual clock.
 */
import assert from 'node:assert/strict';
import { suite } from 'node:test';
import { apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { allUp, aside, balancedScene, ports } from '../harness/data-paths.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import type { Lab } from '../harness/lab.ts';
import { pauseHost } from '../harness/pause.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { Streams } from '../harness/streams.ts';
import { addPodNetwork, podOn, untilDataPath } from '../harness/three-clients.ts';

/** The relay needs members with addresses of the VIP's family. */
async function form(lab: Lab, vip: string): Promise<Cluster> {
  const advertise = ({ address, address6 }: Host): string[] => [
    '--advertise',
    vip.includes(':') ? `${address6}` : address,
  ];
  await addPodNetwork({ lab });
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const first = lab.host('n1');
  const cluster = await Cluster.initialise(lab, first, advertise(first), 'auto');
  await Promise.all(lab.hosts.slice(1).map((host) => cluster.join(host, first, advertise(host))));
  await cluster.settled();
  return cluster;
}

async function roles(
  scene: Scene,
  vip: string,
): Promise<Record<'holder' | 'follower' | 'other', Host>> {
  await untilDataPath(scene, 'relay', vip);
  const holder = await scene.holder();
  const [follower, other] = scene.lab.hosts.filter((host) => host !== holder);
  assert.ok(follower && other);
  return { holder, follower, other };
}

/** Holds streams from outside, from two members and from a pod through the fault. */
async function keepsStreams(
  scene: Scene,
  vip: string,
  fault: (hosts: Awaited<ReturnType<typeof roles>>) => Promise<void>,
): Promise<void> {
  const { lab, cluster } = scene;
  const hosts = await roles(scene, vip);
  const { holder, follower } = hosts;
  await using outside = await Streams.start({ outside: lab.client });
  await using inside = await Streams.start({ holder, follower, pod: podOn(holder) });
  await outside.open([vip], apiServerPort, 9);
  await inside.open([vip], apiServerPort, 3);
  await fault(hosts);
  await cluster.settled();
  await roles(scene, vip);
  for (const streams of [outside, inside]) await streams.assertAlive('after the fault');
}

function scenariosFor(vip: string): void {
  const scenario = scenarios({ ipv6: true, form: (lab) => form(lab, vip) });

  for (const role of ['follower', 'holder'] as const) {
    scenario(`relay keeps all connections through a pause of 5 s of the ${role}`, (scene) =>
      keepsStreams(scene, vip, (hosts) => pauseHost(scene.lab, hosts[role])),
    );
  }

  for (const seconds of [3, 10]) {
    scenario(`relay keeps all connections while all ports stall for ${seconds} s`, (scene) =>
      keepsStreams(scene, vip, () => scene.lab.switch.silence(seconds * 1_000)),
    );
  }

  scenario('relay keeps all connections while frames queue at a follower', (scene) =>
    keepsStreams(scene, vip, async ({ follower }) => {
      await shell(follower, 'tc qdisc add dev eth0 root tbf rate 4mbit burst 8k latency 500ms');
      await lasting(6_000);
      await shell(follower, 'tc qdisc del dev eth0 root');
    }),
  );

  scenario(
    'the clients of a dead host are reset, on members even if they only wait',
    async (scene) => {
      const { lab } = scene;
      const { holder, follower: dead, other } = await roles(scene, vip);
      await scene.untilEveryHostServes(vip);
      await using cleanup = new AsyncDisposableStack();
      const clients: Held[] = [];
      for (const [at, from] of [lab.client, holder, other, podOn(other)].entries()) {
        const target = { address: vip, port: apiServerPort };
        const held = await Held.open(from, { ...target, count: 30, firstPort: 12_000 + 100 * at });
        cleanup.defer(() => held.stop());
        assert.ok((await held.report()).servers.includes(dead.name));
        clients.push(held);
      }
      await lab.switch.cut(dead.name);
      await clients[0]?.speak();
      for (const [at, held] of clients.entries()) {
        await until(async () => !(await held.report()).servers.includes(dead.name), {
          what: `the reset of client ${at}`,
        });
        assert.equal((await held.speak()).silent, 0);
        assert.deepEqual(Object.keys((await held.report()).ends), [`${dead.name} ECONNRESET`]);
      }
      assert.match(
        await holder.must(['events']),
        new RegExp(`${dead.name} has been silent for too`),
      );
    },
  );
}

suite('IPv4', () => scenariosFor('10.77.0.100'));
suite('IPv6', () => scenariosFor('fd77::100'));

suite('the data paths that go by health checks', () => {
  const scenario = scenarios(balancedScene);

  scenario('a pause of 5 s of a backend costs no connection', async (scene) => {
    const { lab } = scene;
    const holder = await scene.holder();
    const follower = scene.cluster.running().find((host) => host !== holder);
    assert.ok(follower);
    await using streams = await Streams.start({ outside: lab.client, holder });
    for (const { port } of ports) await streams.open([lab.vip], port, 4);
    for (const host of [lab.host(aside), follower]) {
      await pauseHost(lab, host);
      await allUp(scene);
      await streams.assertAlive(`after a pause of ${host.name}`);
    }
  });
});
