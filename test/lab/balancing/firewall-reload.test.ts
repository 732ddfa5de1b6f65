/**
 * While firewalld reloads, it drops all new connections, including those of health checks and
 * self-tests. Established connections work throughout, so no data path may reset them.
 */
import assert from 'node:assert/strict';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { SILENCE_GRACE_MS } from '../../../src/base/silence.ts';
import { relaying } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { waitForPaths, waitForStates } from '../harness/data-paths.ts';
import { moveTo } from '../harness/hand-over.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { untilServedBy } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

const COUNT = 24;
const paths = { auto: 'relay', nftables: 'nftables', proxy: 'proxy' };
const frontends = Object.keys(paths).map((name, at) => ({
  name,
  dataPath: name,
  port: apiServerPort + at,
}));
const chains = ['input', 'forward', 'output'].map(
  (hook) =>
    `chain ${hook} { type filter hook ${hook} priority 9; policy drop; ` +
    'ct state established,related accept; };',
);

/** While this file exists, the host's changes of the relay's table wait, as under overload. */
const stallFile = (host: Host): string => join(host.directory, 'stall-nft');

const scenario = scenarios({
  form: async (lab) => {
    for (const host of lab.hosts) {
      const directory = join(host.directory, 'path');
      const script = `#!/bin/sh
while [ -e ${stallFile(host)} ] && [ "$1" = -f ] && grep -q holdfast_relay /dev/stdin; do
  sleep 0.1
done
exec ${(await shell(host, 'command -v nft')).trim()} "$@"
`;
      mkdirSync(directory, { recursive: true });
      writeFileSync(join(directory, 'nft'), script, { mode: 0o755 });
      host.agentWrapper = ['env', `PATH=${directory}:${process.env.PATH}`];
    }
    return Cluster.form(lab);
  },
});

/** Closes these hosts' firewalls until their backends are down and `meanwhile` has ended. */
async function reload(
  scene: Scene,
  meanwhile: () => Promise<void>,
  hosts: readonly Host[] = scene.lab.hosts,
): Promise<void> {
  const table = 'table inet reloading';
  await Promise.all(hosts.map((host) => shell(host, `nft '${table} { ${chains.join(' ')} }'`)));
  try {
    const states = Object.fromEntries(hosts.map(({ name }) => [name, 'down' as const]));
    // A host that reloads finds all backends down, so ask the others if there are any.
    const others = scene.lab.hosts.filter((host) => !hosts.includes(host));
    await waitForStates(scene, states, others.length > 0 ? others : hosts);
    await meanwhile();
  } finally {
    await Promise.all(hosts.map((host) => shell(host, `nft delete ${table}`)));
  }
  await waitForStates(scene, {});
}

async function untilRefusing(host: Host, isWanted: boolean): Promise<void> {
  const list = (): Promise<string> => shell(host, 'nft list set inet holdfast_relay refused4');
  await until(async () => (await list()).includes('elements') === isWanted, {
    what: `the rules of ${host.name} to ${isWanted ? 'refuse' : 'accept'} clients`,
  });
}

scenario('a slow reload on all hosts or one ends no connection, and keeps relay', async (scene) => {
  const { hosts, client, vip } = scene.lab;
  const holder = scene.lab.host('n1');
  await moveTo(holder);
  await changeSpec(scene, (spec) => {
    const [first] = spec.frontends as object[];
    spec.frontends = frontends.map((each) => ({ ...first, ...each }));
  });
  await relaying(scene);
  await waitForPaths(scene, paths);
  await waitForStates(scene, {});
  const held = await Promise.all(
    frontends.map(({ port }, at) =>
      Held.open(client, { address: vip, port, count: COUNT, firstPort: 10_000 + at * 1_000 }),
    ),
  );
  const assertAnswered = async (): Promise<void> =>
    assert.deepEqual(
      await Promise.all(held.map((each) => each.speak())),
      held.map(() => ({ answered: COUNT, ended: {}, silent: 0 })),
    );
  const logged = hosts.map(({ agentLog }) => agentLog.length);

  await reload(scene, async () => {
    await lasting(2_000);
    await assertAnswered();
  });
  await assertAnswered();
  for (const [at, { agentLog }] of hosts.entries()) {
    assert.doesNotMatch(agentLog.slice(logged[at]), /lb\.kernel-not-trusted/);
  }

  // The other backends answer, and the reload outlasts the grace of a silent host.
  const follower = hosts.filter((host) => host !== holder).slice(0, 1);
  await reload(scene, () => lasting(2 * SILENCE_GRACE_MS), follower);
  await assertAnswered();
});

scenario(
  'members that recover late refuse no client, and the holder keeps relay',
  async (scene) => {
    const { lab } = scene;
    const [holder, late] = [lab.host('n1'), [lab.host('n2'), lab.host('n3')]];
    await moveTo(holder);
    await relaying(scene);
    const logged = holder.agentLog.length;
    try {
      await reload(scene, async () => {
        for (const host of late) {
          await untilRefusing(host, true);
          writeFileSync(stallFile(host), '');
        }
      });
      await untilRefusing(holder, false);
      await using traffic = await scene.traffic({ everyMs: 50 });
      // Two self-tests of two members that do not answer.
      await lasting(5_000);
      const { failures } = await traffic.stop();
      assert.deepEqual(
        {
          refused: failures.filter(({ reason }) => /refused/i.test(reason)).length,
          distrust: holder.agentLog.slice(logged).match(/lb\.kernel-not-trusted.*/g),
        },
        { refused: 0, distrust: null },
      );
    } finally {
      for (const host of late) rmSync(stallFile(host), { force: true });
    }
    await using traffic = await scene.traffic({});
    await untilServedBy(traffic, ['n1', 'n2', 'n3']);
  },
);
