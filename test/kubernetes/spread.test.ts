/** The README's first example on kubeadm: a spread Service with a pod on each of three workers. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { nodesIn, Sampler } from '../lab/harness/sampler.ts';
import { localPolicy, pool, ports } from './exposed-pods.ts';
import { HelmRelease } from './helm-release.ts';
import { PlainCluster } from './plain-cluster.ts';
import { harm, ServiceTraffic } from './service-traffic.ts';

const workers = ['n2', 'n3', 'n4'];
const members = 'n1=voter n2=speaker n3=speaker n4=speaker';

let cluster: PlainCluster;
let release: HelmRelease;
let client: Sampler;
let vip: string;

before(async () => {
  cluster = await PlainCluster.start(4);
  await cluster.join(...workers);
  release = await HelmRelease.prepare(cluster);
  await release.install(`--set addressRange=${pool[0]}-${pool[1]} --set spread=true`);
  await Promise.all(['n2', 'n3'].map((name) => cluster.runWebPod(name)));
  const local = `--overrides=${JSON.stringify({ spec: localPolicy })}`;
  await cluster.kubectl(
    `expose pod web-n2 --name=web --port=${ports.tcp} --type=LoadBalancer ${local}`,
  );
  vip = await release.addressOf('web');
  await release.untilMembers(members);
  // A pod is available only after its DaemonSet's `minReadySeconds`. An upgrade replaces all pods
  // that are not available at once, instead of following the chart's update strategy.
  await release.kubectl('rollout status daemonset --timeout=4m');
  client = await Sampler.start(cluster.lab.client);
  await client.untilNodes([vip], 'n2,n3');
});
after(() => cluster?.[Symbol.asyncDispose]());

const startTraffic = (): Promise<ServiceTraffic> =>
  ServiceTraffic.start(cluster.lab, [vip], { keptAtOnce: 45 });

test('a new pod gets connections, and a helm upgrade then resets none', async () => {
  await using traffic = await startTraffic();
  await cluster.runWebPod('n4');
  await client.untilNodes([vip], workers.join());
  await release.upgrade('next');
  await release.untilMembers(members);
  await traffic.served();
  await traffic.settled();
  assert.deepEqual(harm(await traffic.report(vip)), {});
});

test("every pod sees the client's address", async () => {
  assert.deepEqual(
    new Set(await client.replies(vip)),
    new Set(workers.map((name) => `${name} ${cluster.lab.client.address}`)),
  );
});

test("the holder's terminating pod keeps its connections and gets no new ones", async () => {
  const holder = await release.observer.waitForHolder(vip);
  {
    await using traffic = await startTraffic();
    await cluster.kubectl(`delete pod web-${holder} --wait=false --grace-period=600`);
    await client.untilNodes([vip], workers.filter((name) => name !== holder).join());
    await traffic.served();
    await traffic.settled();
    assert.deepEqual(harm(await traffic.report(vip)), {});
  }
  await cluster.kubectl(`delete pod web-${holder} --now --ignore-not-found`);
  await cluster.runWebPod(holder);
  await client.untilNodes([vip], workers.join());
});

test("the holder's power-off ends only the connections of its own pod", async (t) => {
  await using traffic = await startTraffic();
  await traffic.served(45);
  const holder = await release.observer.waitForHolder(vip);
  await cluster.node(holder).powerOff();
  await client.untilNodes([vip], workers.filter((name) => name !== holder).join());
  await traffic.settled();
  const { lost, established, longestGapMs } = await traffic.report(vip);
  assert.equal(nodesIn(lost.map(({ node }) => node)), holder);
  t.diagnostic(`lost ${lost.length} of ${established.length}; gap ${Math.round(longestGapMs)} ms`);
});
