/** Work on Holdfast's agents and on Nodes, through which no connection may be lost. */
import assert from 'node:assert/strict';
import { defined } from '../../src/base/assert.ts';
import { ports } from '../kubernetes/exposed-pods.ts';
import { harm, type ServiceTraffic } from '../kubernetes/service-traffic.ts';
import { nodesIn, Sampler } from '../lab/harness/sampler.ts';
import { type Scene, serviceNames, workers } from './scene.ts';

/** Checks that these clients have lost nothing so far, and returns their counts. */
export async function assertNoHarm(
  clients: Readonly<Record<string, ServiceTraffic>>,
  vips: readonly string[],
): Promise<string> {
  const harmed: Record<string, object> = {};
  let [opened, kept] = [0, 0];
  for (const [name, traffic] of Object.entries(clients)) {
    await traffic.served();
    await traffic.settled();
    for (const vip of vips) {
      const report = await traffic.report(vip);
      opened += report.attempts.length;
      kept += report.established.length;
      if (Object.keys(harm(report)).length > 0) harmed[`${name} to ${vip}`] = harm(report);
    }
  }
  assert.deepEqual(harmed, {});
  return `${opened} new and ${kept} long-lived connections, none lost`;
}

async function losesNothing(scene: Scene, work: () => Promise<void>): Promise<string> {
  const vips = await scene.vipsOf(...serviceNames);
  await using lan = await scene.traffic(vips);
  await work();
  await scene.untilWhole();
  return await assertNoHarm({ lan }, vips);
}

export async function serveBothFamilies(scene: Scene): Promise<undefined> {
  const { client } = scene.cluster.lab;
  const sampler = await Sampler.start(client);
  await sampler.untilNodes(await scene.vipsOf('cluster', 'spread'), workers.join());
  for (const vip of await scene.vipsOf('local')) {
    await sampler.untilNodes([vip], await scene.holderOf(vip));
  }
  for (const vip of await scene.vipsOf('local', 'spread')) {
    const sources = (await sampler.replies(vip)).map((reply) => reply.split(' ')[1]);
    const expected = vip.includes(':') ? client.address6 : client.address;
    assert.deepEqual(new Set(sources), new Set([expected]));
  }
}

export function upgrade(scene: Scene): Promise<string> {
  return losesNothing(scene, () => scene.installation.upgrade());
}

export async function cordonHolder(scene: Scene): Promise<string> {
  const vip = defined((await scene.vipsOf('local'))[0], 'a VIP');
  const holder = await scene.holderOf(vip);
  return losesNothing(scene, async () => {
    await scene.cluster.kubectl(`cordon ${holder}`);
    try {
      await scene.holderOf(vip, (name) => name !== holder);
    } finally {
      await scene.cluster.kubectl(`uncordon ${holder}`);
    }
  });
}

export async function addMember(scene: Scene): Promise<string> {
  await scene.packages.leave('n4');
  // New Services, because rebalancing leaves a VIP alone for an hour after it has moved.
  const names = ['first', 'second', 'third'];
  for (const name of names) await scene.expose({ name });
  const vips = await scene.vipsOf(...serviceNames, ...names);
  try {
    await using lan = await scene.traffic(vips);
    await scene.packages.join('n4', 'speaker');
    await scene.untilStatus('n4 to get one of the VIPs', ({ services }) =>
      services?.vips.some(({ state, holder }) => state === 'held' && holder === 'n4'),
    );
    return await assertNoHarm({ lan }, vips);
  } finally {
    await scene.cluster.kubectl(`delete service ${names.join(' ')}`);
  }
}

export async function killSpreadHolder(scene: Scene): Promise<string> {
  const vips = await scene.vipsOf('spread');
  await using lan = await scene.traffic(vips, { keptAtOnce: 30 });
  await lan.served(30);
  const holder = await scene.holderOf(defined(vips[0], 'a VIP'));
  await scene.cluster.node(holder).killAgent();
  await lan.served();
  await scene.untilWhole();
  await lan.served();
  await lan.settled();
  const reports = await Promise.all(vips.map((vip) => lan.report(vip)));
  const lost = reports.flatMap((report) => report.lost);
  assert.equal(nodesIn(lost.map(({ node }) => node)), '', JSON.stringify({ holder, lost }));
  return `${reports.flatMap(({ established }) => established).length} connections, none lost`;
}

/** service-pod.ts on the voters stands in for API servers, behind a frontend on `relay`. */
export async function moveControlPlaneVip(scene: Scene): Promise<string> {
  const { cluster, packages } = scene;
  const { lab } = cluster;
  const voters = ['n1', 'n2', 'n3'].map((name) => cluster.node(name));
  for (const { name, system } of voters) {
    const server = `/srv/service-pod.mts host-${name} ${ports.tcp} ${ports.udp}`;
    await system.sh(`systemd-run -u server /usr/lib/holdfast/current/bin/node ${server}`);
  }
  await packages.holdfast(`frontend add api --port ${ports.tcp}`);
  await packages.holdfast('transfer n2');
  try {
    await scene.untilStatus('n2 to relay to three servers', ({ vips, frontends }) => {
      const frontend = frontends.find(({ name }) => name === 'api');
      const up = frontend?.backends.filter(({ state }) => state === 'up');
      return vips[0]?.holder === 'n2' && frontend?.dataPath === 'relay' && up?.length === 3;
    });
    await using stack = new AsyncDisposableStack();
    const clients: Record<string, ServiceTraffic> = {};
    for (const name of workers) {
      const pod = await scene.podOn(name);
      clients[name] = stack.use(await scene.traffic([lab.vip], { keptAtOnce: 18 }, pod));
    }
    // The leader holds the VIP, so a drain is a transfer that leaves the successor to chance.
    await packages.holdfast('transfer n3');
    await scene.untilStatus('n3 to hold the VIP', ({ vips }) => vips[0]?.holder === 'n3');
    if (!scene.values.includes('bpf.masquerade=true'))
      return await assertNoHarm(clients, [lab.vip]);
    // These pods pass netfilter only while the VIP is local, so a move changes their connections.
    const { n4, ...onHolders } = clients;
    const figures = [
      `pod on n4: ${await assertNoHarm({ n4: defined(n4, 'a client') }, [lab.vip])}`,
    ];
    for (const [name, traffic] of Object.entries(onHolders)) {
      await traffic.served();
      await traffic.settled();
      const { lost, established } = await traffic.report(lab.vip);
      const hung = lost.filter((it) => it.lost !== 'ECONNRESET' && it.lost !== 'EPIPE');
      assert.deepEqual(hung, [], `the pod on ${name}`);
      figures.push(`pod on ${name}: ${lost.length} of ${established.length} reset, none hung`);
    }
    return figures.join('\n');
  } finally {
    await packages.holdfast('frontend remove api --yes');
    for (const { system } of voters)
      await system.sh(
        'systemctl kill -s KILL server; systemctl stop server; systemctl reset-failed',
      );
  }
}
