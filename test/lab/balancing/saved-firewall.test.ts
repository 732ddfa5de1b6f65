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
  const holder = await scene.holder();
  let rules = '';
  await until(
    async () => {
      rules = await shell(holder, "nft list ruleset inet | grep -E '^table|dnat ip'");
      await traffic.forget();
      await until(async () => (await traffic.report()).successes.length >= 20, { what: 'replies' });
      return [...perServer(await traffic.report()).keys()].join() === server;
    },
    { what: `only ${server} to serve ${from.name}`, saw: () => rules },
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

scenario('a host without a VIP removes the tables of its former cluster', async (scene) => {
  const { lab } = scene;
  const holder = await scene.holder();
  const host = lab.host('n4');
  const files = ['nftables', 'relay'].map((name) => join(holder.directory, `${name}.nft`));
  let naming: readonly string[] = [];
  const areRemoved = async (): Promise<boolean> => {
    const tables = (await shell(host, 'nft list ruleset')).split(/^table /m);
    naming = tables.filter((it) => it.includes(lab.vip)).map((it) => it.split(' {')[0] ?? '');
    return naming.length === 0;
  };
  const untilRemoved = (when: string): Promise<unknown> =>
    until(areRemoved, { what: `no table to name the VIP ${when}`, saw: () => naming });

  for (const file of files) await shell(host, `nft -f ${file}`);
  await host.must(['init', '--name', host.name]);
  await host.startAgent();
  await untilRemoved('after the start');

  for (const file of files) await shell(host, `nft -f ${file}`);
  await untilRemoved('after a reload');
});
