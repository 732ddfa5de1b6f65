/** An operator saves the firewall with our tables in it, and loads that file on a later day. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { type LabFrontend, waitForPaths } from '../harness/data-paths.ts';
import type { Host } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { untilServedBy } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';
import { perServer } from '../harness/traffic.ts';

const FRONTEND = 'kube-apiserver';
const scenario = scenarios({
  hosts: 4,
  members: 3,
  prepare: async ({ cluster, lab }) => {
    for (const host of [...cluster.hosts, lab.host('n4')])
      await shell(host, "nft 'table inet filter { chain input { tcp dport 22 accept; }; }'");
  },
});

async function save(host: Host, name: string): Promise<string> {
  const file = join(host.directory, `${name}.nft`);
  await shell(host, `nft list ruleset > ${file}`);
  return file;
}

/** Debian's own file begins with a flush. One that `nft list ruleset` has overwritten has none. */
const reloads = {
  'after a flush': (file: string) => `nft 'flush ruleset; include "${file}"'`,
  'on top of the rules': (file: string) => `nft -f ${file}`,
};

async function balance(scene: Scene, dataPath: string, server: string): Promise<void> {
  await changeSpec(scene, (spec) => {
    for (const frontend of spec.frontends as LabFrontend[]) {
      const { address } = scene.lab.host(server);
      frontend.dataPath = dataPath;
      frontend.backends = { static: [{ address, port: apiServerPort }] };
    }
  });
  await waitForPaths(scene, { [FRONTEND]: dataPath });
  await untilOnly(scene, server);
}

async function untilOnly(scene: Scene, server: string, from = scene.lab.client): Promise<void> {
  await using traffic = await scene.traffic({}, from);
  await until(
    async () => {
      await traffic.forget();
      await until(async () => (await traffic.report()).successes.length >= 20, { what: 'replies' });
      return [...perServer(await traffic.report()).keys()].join() === server;
    },
    { what: `only ${server} to serve ${from.name}` },
  );
}

scenario("the holder's files load, and a reload does not cost it the VIP", async (scene) => {
  await waitForPaths(scene, { [FRONTEND]: 'relay' });
  const holder = await scene.holder();
  for (let round = 0; round < 20; round++) {
    const file = await save(holder, 'relay');
    await shell(holder, `unshare --net sh -c 'ip link add eth0 type veth && nft -f ${file}'`);
  }

  const logged = holder.agentLog.length;
  const file = await save(holder, 'marked');
  await shell(holder, `sed -i 's/goto renew$/& comment "saved"/' ${file}`);
  const fence = (): Promise<string> => shell(holder, 'nft list table netdev holdfast');
  for (const reload of Object.values(reloads)) {
    await shell(holder, reload(file));
    await until(async () => !(await fence()).includes('saved'), { what: 'the current fence' });
  }
  await using traffic = await scene.traffic({});
  await untilServedBy(traffic, ['n1', 'n2', 'n3']);
  assert.doesNotMatch(holder.agentLog.slice(logged), /vip\.(withdrawn|fence-missing)/);
});

for (const [how, reload] of Object.entries(reloads)) {
  scenario(`a file that is loaded ${how} brings back no former backend`, async (scene) => {
    const holder = await scene.holder();
    await balance(scene, 'nftables', 'n4');
    const files = [await save(holder, 'nftables'), join(holder.directory, 'relay.nft')];

    for (const dataPath of ['nftables', 'proxy']) {
      await balance(scene, dataPath, 'n2');
      for (const file of files) {
        await shell(holder, reload(file));
        await untilOnly(scene, 'n2');
        await untilOnly(scene, 'n2', holder);
      }
    }
  });
}

scenario('a speaker removes the tables of its time as a voter', async (scene) => {
  const { cluster, lab } = scene;
  const holder = await scene.holder();
  const speaker = lab.host('n4');
  const files = ['nftables', 'relay'].map((name) => join(holder.directory, `${name}.nft`));
  const untilRemoved = (): Promise<unknown> =>
    until(async () => !(await shell(speaker, 'nft list ruleset')).includes(lab.vip), {
      what: 'no rule to name the VIP',
    });

  for (const file of files) await shell(speaker, `nft -f ${file}`);
  await speaker.must([...cluster.joinArgs(speaker), '--role', 'speaker']);
  await speaker.startAgent();
  await untilRemoved();

  for (const file of files) await shell(speaker, `nft -f ${file}`);
  await untilRemoved();
  await cluster.settled();
});
