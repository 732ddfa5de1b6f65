/**
 * API servers close their ports long before a health check notices: the checks here run once an
 * hour. The traffic client reports a connection that a retransmitted SYN has opened as `lost`.
 */
import assert from 'node:assert/strict';
import { apiServerPort } from '../harness/api-server.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { aside, members, waitForPaths, waitForStates } from '../harness/data-paths.ts';
import { addPod, type Pod } from '../harness/pods.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';
import { perFailure, Traffic } from '../harness/traffic.ts';

const ALL = [...members, aside];
const PORTS = { retrying: 7000, hashed: 7001, single: 7002, relayed: 7003 } as const;
const HOURLY = { type: 'tcp', interval: '1h' };
/** How many connections in a row must have the expected outcomes. */
const IN_A_ROW = 24;

let pod: Pod;

const scenario = scenarios({
  hosts: 4,
  members: 3,
  ipv6: true,
  prepare: async (scene) => {
    const { lab } = scene;
    const frontend = (name: keyof typeof PORTS, hosts: readonly string[], more = {}): object => ({
      name,
      vip: lab.vip,
      port: PORTS[name],
      dataPath: 'nftables',
      backends: {
        static: hosts.map((host) => ({ address: lab.host(host).address, port: apiServerPort })),
      },
      healthCheck: HOURLY,
      ...more,
    });
    const overIpv6 = lab.hosts.map(({ address6 }) => ({ address: address6, port: apiServerPort }));
    await changeSpec(scene, (spec) => {
      spec.frontends = [
        frontend('retrying', ALL, { dataPath: 'auto' }),
        frontend('retrying', [], { name: 'six', vip: lab.vips[1], backends: { static: overIpv6 } }),
        frontend('hashed', ALL, { scheduler: 'source-hash' }),
        frontend('single', [aside]),
        frontend('relayed', [], {
          dataPath: 'relay',
          backends: { members: { port: apiServerPort } },
        }),
      ];
    });
    await waitForStates(scene, {});
    const nftables = { retrying: 'nftables', hashed: 'nftables', single: 'nftables' };
    await waitForPaths(scene, { ...nftables, six: 'nftables', relayed: 'relay' });
    pod = await addPod(lab, await scene.holder(), 1);
  },
});

function trafficFrom(from: Pod, { lab }: Scene, port: number): Promise<Traffic> {
  return Traffic.start(from, { address: lab.vip, port, everyMs: 20 });
}

/** Waits until a row of new connections has exactly these outcomes: servers or errors. */
async function untilOutcomes(traffic: Traffic, wanted: readonly string[]): Promise<void> {
  const since = monotonicMs();
  let seen = '';
  const isWanted = async (): Promise<boolean> => {
    const { successes, failures, openSince } = await traffic.report();
    // A connection that waits has no outcome yet, while those after it have.
    const before = Math.min(...openSince);
    const row = [...successes, ...failures]
      .filter(({ started }) => started >= since && started < before)
      .toSorted((a, b) => a.started - b.started)
      .slice(-IN_A_ROW)
      .map((each) => ('server' in each ? each.server : each.reason));
    seen = [...new Set(row)].sort().join();
    return row.length === IN_A_ROW && seen === wanted.toSorted().join();
  };
  await until(isWanted, { everyMs: 100, what: `only ${wanted.join()}`, saw: () => seen });
}

/** Closes the port of one of `servers`, and opens it again. No client may be refused meanwhile. */
async function restartUnder(
  scene: Scene,
  traffic: Traffic,
  [stopping = '', ...others]: readonly string[],
): Promise<void> {
  await until(async () => (await traffic.report()).successes.length > 0, { what: 'a reply' });
  await scene.server(stopping).setMode('deaf');
  await untilOutcomes(traffic, others);
  await scene.server(stopping).setMode('ok');
  await untilOutcomes(traffic, [stopping, ...others]);
  assert.equal(perFailure(await traffic.stop()).get('ECONNREFUSED'), undefined);
}

// One client at a time: several could divide the rotation, so that none sees every server.
for (const place of ['outside', 'on the holder', 'in a pod'] as const) {
  scenario(`a client ${place} is not refused while a server restarts`, async (scene) => {
    const holder = await scene.holder();
    const from = { outside: scene.lab.client, 'on the holder': holder, 'in a pod': pod }[place];
    await using traffic = await trafficFrom(from, scene, PORTS.retrying);
    await restartUnder(scene, traffic, [aside, ...members]);
  });
}

scenario('a client of an IPv6 VIP is not refused either', async (scene) => {
  const { client, vips } = scene.lab;
  const target = { address: vips[1] ?? '', port: PORTS.retrying, everyMs: 20 };
  await using traffic = await Traffic.start(client, target);
  await restartUnder(scene, traffic, [aside, ...members]);
});

scenario('with relay, a client on a member is not refused either', async (scene) => {
  const holder = await scene.holder();
  const member = scene.lab.host(holder.name === 'n1' ? 'n2' : 'n1');
  await using traffic = await trafficFrom(member, scene, PORTS.relayed);
  await restartUnder(scene, traffic, members);
});

scenario('if all servers stop together, clients are refused until one is back', async (scene) => {
  await using traffic = await trafficFrom(scene.lab.client, scene, PORTS.retrying);
  await Promise.all(scene.servers.map((server) => server.setMode('deaf')));
  await untilOutcomes(traffic, ['ECONNREFUSED']);
  await scene.server(aside).setMode('ok');
  await untilOutcomes(traffic, [aside]);

  assert.equal(perFailure(await traffic.stop()).get('timeout'), undefined, 'no client hangs');
});

scenario('with source-hash or a single backend, the refusal arrives', async (scene) => {
  const ask = (port: number) => scene.lab.client.fetch(`line://${scene.lab.vip}:${port}/whoami`);
  for (const port of [PORTS.hashed, PORTS.single]) {
    const server = scene.server((await ask(port)).body.trim());
    await server.setMode('deaf');
    assert.equal((await ask(port)).error, 'ECONNREFUSED', `port ${port}`);
    await server.setMode('ok');
  }
});
