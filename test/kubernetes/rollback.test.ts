/** The chart's only control-plane node is restored from a snapshot, and no command follows. */
import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { monotonicMs, until } from '../lab/harness/clock.ts';
import { shell } from '../lab/harness/proxied-cluster.ts';
import { localPolicy, pool, ports } from './exposed-pods.ts';
import { HelmRelease, secondsSince } from './helm-release.ts';
import { PlainCluster } from './plain-cluster.ts';
import { ServiceTraffic } from './service-traffic.ts';

const members = 'n1=voter n2=speaker n3=speaker';
const [holdfastData, etcdData] = ['/var/lib/holdfast-kubernetes', '/var/lib/etcd'];

let cluster: PlainCluster;
let release: HelmRelease;
/** By Service. */
const vips = new Map<string, string>();

before(async () => {
  cluster = await PlainCluster.start(3);
  await cluster.join('n2');
  release = await HelmRelease.prepare(cluster);
  await release.install(`--set addressRange=${pool[0]}-${pool[2]}`);
  await runPod('n2');
  await release.untilMembers('n1=voter n2=speaker');
  await expose('first', 'n2');
});
after(() => cluster?.[Symbol.asyncDispose]());

async function runPod(node: string): Promise<void> {
  await cluster.runWebPod(node);
  await cluster.kubectl(`label pod web-${node} node=${node}`);
}

/** A `Local` Service, so that only the node of its pod can serve it. */
async function expose(name: string, node: string): Promise<void> {
  const overrides = JSON.stringify({ spec: localPolicy });
  const flags = `--name=${name} --port=${ports.tcp} --type=LoadBalancer --overrides=${overrides}`;
  await cluster.kubectl(`expose pod web-${node} ${flags}`);
  vips.set(name, await release.untilForwarded(await release.addressOf(name)));
  await untilServed({ [name]: node });
}

async function select(name: string, node: string): Promise<void> {
  await cluster.kubectl(`set selector service ${name} node=${node}`);
  await untilServed({ [name]: node });
}

/** @param nodes by Service, a pattern for the name of its only holder */
async function untilServed(nodes: Readonly<Record<string, string>>): Promise<void> {
  for (const [name, pattern] of Object.entries(nodes)) {
    const vip = vipOf(name);
    await until(async () => (await release.observer.waitForQuiet(vip)).match(pattern) !== null, {
      what: `${pattern} alone to hold ${vip}`,
    });
    await shell(cluster.lab.client, 'ip neigh flush all');
    await using traffic = await ServiceTraffic.start(cluster.lab, [vip]);
    await until(
      async () => (await traffic.report(vip)).attempts.some(({ node }) => node?.match(pattern)),
      { everyMs: 100, what: `a reply from ${pattern} through ${vip}` },
    );
    assert.equal(await release.addressOf(name), vip);
  }
}

function vipOf(name: string): string {
  return defined(vips.get(name), `the address of ${name}`);
}

async function takeSnapshot(): Promise<void> {
  const node = cluster.node('n1');
  await using _etcd = await node.hang('etcd');
  for (const path of [holdfastData, etcdData])
    await node.system.sh(`rm -rf ${path}.copy && cp -a ${path} ${path}.copy`);
}

/** Resolves when the API is back. */
async function rollBack(...paths: readonly string[]): Promise<void> {
  const node = cluster.node('n1');
  await node.powerOff();
  await node.powerOn({ kubelet: false });
  for (const path of paths) await node.system.sh(`rm -r ${path} && mv ${path}.copy ${path}`);
  await node.startKubelet();
  await cluster.untilKubectl('get --raw /readyz --request-timeout=2s');
}

async function untilRecovered(
  t: TestContext,
  nodes: Readonly<Record<string, string>>,
): Promise<void> {
  const apiAt = monotonicMs();
  try {
    await release.untilMembers(members);
    await untilServed(nodes);
  } catch (cause) {
    throw new Error(await cluster.diagnostics(), { cause });
  }
  t.diagnostic(`healthy, and every Service checked, ${secondsSince(apiAt)} after the API was back`);
}

test('without etcd: newer Services stay, and a newer worker joins again', async (t) => {
  await takeSnapshot();
  await cluster.join('n3');
  await runPod('n3');
  await expose('second', 'n2');
  await select('first', 'n3');

  await rollBack(holdfastData);
  await untilRecovered(t, { first: 'n3', second: 'n2' });
  const log = await cluster.node('n2').system.sh('cat /var/log/pods/*holdfast*/*/*');
  assert.match(log, /node\.log-discarded/);
  await select('first', 'n2');
});

test('with etcd: the Services of the snapshot are served, and a newer VIP is released', async (t) => {
  await cluster.kubectl('set selector service second app=web');
  await until(
    async () => {
      const query = '-l kubernetes.io/service-name=second -o jsonpath={..nodeName}';
      return (await cluster.kubectl(`get endpointslices ${query}`)).includes('n3');
    },
    { everyMs: 500, what: 'an endpoint on each worker' },
  );
  await takeSnapshot();
  await expose('third', 'n3');
  const holder = await release.observer.waitForHolder(vipOf('second'));
  await release.holdfast(`member drain ${holder}`);
  await untilServed({ second: holder === 'n2' ? 'n3' : 'n2' });

  await rollBack(holdfastData, etcdData);
  await untilRecovered(t, { first: 'n2', second: 'n[23]' });
  await until(() => release.observer.holder(vipOf('third')) === null, { what: 'its release' });
});

// kube-proxy resumes its watch at a revision that etcd has lost, so it never sees what was undone.
test('with etcd: status names a kube-proxy that keeps newer endpoints, until its restart', async () => {
  await takeSnapshot();
  await select('first', 'n3');

  await rollBack(holdfastData, etcdData);
  await until(
    async () => /first\) is not forwarded: n2 .*kube-proxy/.test(await release.holdfast('status')),
    { everyMs: 2_000, what: 'a finding about kube-proxy' },
  );
  await cluster.kubectl('-n kube-system rollout restart daemonset kube-proxy');
  await untilServed({ first: 'n2', second: 'n[23]' });
  await release.untilMembers(members);
});
