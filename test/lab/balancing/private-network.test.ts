/**
 * Members that are no routers, one of them with a private network behind it. The kernel data paths
 * work there, but a neighbor cannot use that member as a gateway, until a CNI enables forwarding.
 */
import assert from 'node:assert/strict';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { waitForPaths } from '../harness/data-paths.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { addPod, type Pod, routeToPod } from '../harness/pods.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { fetchFrom } from '../harness/reach.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';

const natPort = apiServerPort + 1;
const privateAddresses = ['10.244.1.2', 'fd44:1::2'];
let privateHost: Pod;

const scenario = scenarios({
  ipv6: true,
  forwards: false,
  form: async (lab) => {
    const host = lab.host('n1');
    privateHost = await addPod(lab, host, 1);
    await setForwarding(host, 0);
    await routeToPod(lab.client, host, 1);
    return Cluster.form(lab, {});
  },
  prepare: async (scene) => {
    const { hosts, vips } = scene.lab;
    await changeSpec(scene, (spec) => {
      const [first] = spec.frontends as object[];
      const nat = { ...first, port: natPort, dataPath: 'nftables' };
      const servers = hosts.map(({ address6 }) => ({ address: address6, port: apiServerPort }));
      const six = { ...nat, name: 'six', vip: vips[1], backends: { static: servers } };
      spec.frontends = [{ ...first, name: 'auto' }, { ...nat, name: 'four' }, six];
    });
  },
});

/** Writes the settings as a CNI or an administrator does. */
function setForwarding(host: Host, value: 0 | 1): Promise<string> {
  const names = ['net.ipv4.ip_forward', 'net.ipv6.conf.all.forwarding'];
  return shell(host, `sysctl -qw ${names.map((name) => `${name}=${value}`).join(' ')}`);
}

/** Waits until n1 holds the VIPs, and sends clients to every server on every data path. */
async function untilBalancing(scene: Scene): Promise<void> {
  const { lab } = scene;
  await scene.cluster.settled();
  await moveTo(lab.host('n1'));
  await waitForPaths(scene, { auto: 'relay', four: 'nftables', six: 'nftables' });
  const ends = [
    `${lab.vip}:${apiServerPort}`,
    `${lab.vip}:${natPort}`,
    `[${lab.vips[1]}]:${natPort}`,
  ];
  for (const end of ends) {
    await until(
      async () => {
        const answers = await fetchFrom(lab.client, Array(30).fill(`line://${end}/whoami`));
        return lab.hosts.every(({ name }) => answers.some(({ body }) => body.includes(name)));
      },
      { what: `answers from every server at ${end}` },
    );
  }
}

/** Counts the pings that arrive, because a packet that gets no reply has leaked all the same. */
async function assertClosed({ lab }: Scene): Promise<void> {
  const count = (): Promise<string> => shell(privateHost, 'nstat -asz IcmpInEchos Icmp6InEchos');
  const before = await count();
  const pings = privateAddresses.map((address) => `ping -c 3 -i 0.2 -w 2 ${address} &`);
  await shell(lab.client, `${pings.join(' ')} wait`);
  assert.equal(await count(), before, 'packets have reached the private network');
}

async function untilOpen({ lab }: Scene): Promise<void> {
  for (const address of privateAddresses) await shell(lab.client, `ping -c 1 -w 30 ${address}`);
}

scenario('the data paths work, and the private network stays closed', async (scene) => {
  await untilBalancing(scene);
  await assertClosed(scene);
});

scenario('the private network is closed again after a firewall reload', async (scene) => {
  const host = scene.lab.host('n1');
  await shell(host, 'nft flush ruleset');
  await untilBalancing(scene);
  await assertClosed(scene);
});

scenario('a CNI can enable forwarding, and an administrator can disable it', async (scene) => {
  const host = scene.lab.host('n1');
  await setForwarding(host, 1);
  await untilOpen(scene);
  await untilBalancing(scene);

  await setForwarding(host, 0);
  await untilBalancing(scene);
  await assertClosed(scene);
});

for (const [how, end] of [
  ['has stopped', (host: Host) => host.stopAgent()],
  [
    'was killed',
    async (host: Host, scene: Scene) => {
      await host.killAgent();
      await assertClosed(scene);
      await host.must(['cleanup']);
    },
  ],
] as const) {
  scenario(`a CNI can enable forwarding after the agent ${how}`, async (scene) => {
    const host = scene.lab.host('n1');
    await setForwarding(host, 0);
    await untilBalancing(scene);
    await end(host, scene);
    await assertClosed(scene);

    await setForwarding(host, 1);
    await untilOpen(scene);
    await host.startAgent();
    await untilBalancing(scene);
    await untilOpen(scene);
  });
}
