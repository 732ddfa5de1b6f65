/**
 * The README's Helm commands on kubeadm, on each network that drops forwarded packets. All NICs are
 * in bridges with br_netfilter. Each test begins on the network that the previous one has left.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { defined } from '../../src/base/assert.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { until } from '../lab/harness/clock.ts';
import { Networks } from '../lab/harness/networks.ts';
import { Sampler } from '../lab/harness/sampler.ts';
import { withLabAddresses } from '../packages/typed.ts';
import { ports } from './exposed-pods.ts';
import { HelmRelease } from './helm-release.ts';
import { PlainCluster, webPodSpec } from './plain-cluster.ts';
import { harm, ServiceTraffic } from './service-traffic.ts';

const members = 'n1=voter n2=speaker n3=speaker';

let cluster: PlainCluster;
let release: HelmRelease;
let networks: Networks;
let vip: string;

/** The arguments of the README's first command with this program, for the lab's image and pods. */
function readmeArguments(program: string): string {
  const text = readFileSync(join(root, 'README.md'), 'utf8').replaceAll(/\\\n +/g, '');
  const line = defined(new RegExp(`^${program} (.*)`, 'm').exec(text)?.[1], `a ${program} command`);
  return withLabAddresses(line)
    .replace('charts/', `${root}/charts/`)
    .replace('registry.example/holdfast', defaultImage.replace(/:[^:]+$/, ''))
    .replace('--port 80', `--port ${ports.tcp}`)
    .replaceAll("'", '');
}

async function deployOnEachWorker(): Promise<void> {
  const labels = { app: 'web' };
  const selector = { matchLabels: labels };
  const apart = [{ labelSelector: selector, topologyKey: 'kubernetes.io/hostname' }];
  const affinity = { podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: apart } };
  const pod = { ...(await webPodSpec(cluster.nodes)), affinity };
  const spec = { replicas: 2, selector, template: { metadata: { labels }, spec: pod } };
  const metadata = { name: 'web' };
  await cluster.apply(
    JSON.stringify({ apiVersion: 'apps/v1', kind: 'Deployment', metadata, spec }),
  );
  await cluster.kubectl('rollout status deployment/web --timeout=4m');
}

before(async () => {
  cluster = await PlainCluster.start(3, async (lab) => {
    networks = new Networks(lab);
    await networks.addHypervisors();
    await networks.bridgeNics();
    await networks.statefulFirewall(lab.hosts);
  });
  await cluster.join('n2', 'n3');
  await deployOnEachWorker();
  release = await HelmRelease.prepare(cluster);
  await cluster.helm(readmeArguments('helm'));
  await cluster.kubectl(readmeArguments('kubectl'));
  vip = await release.untilForwarded(await release.addressOf('web'));
});
after(() => cluster?.[Symbol.asyncDispose]());

async function untilCause(cause: RegExp): Promise<void> {
  let seen: readonly string[] = [];
  await until(
    async () => {
      const { services } = await release.untilMembers(members);
      seen = services?.network?.map(({ message }) => message) ?? [];
      return seen.length > 0 && seen.every((message) => cause.test(message));
    },
    { everyMs: 2_000, what: `only ${cause}`, saw: () => seen },
  );
}

/** Checks that no connection fails meanwhile or afterward, and returns the nodes that replied. */
async function servingNodes(meanwhile?: () => Promise<void>): Promise<string> {
  await using traffic = await ServiceTraffic.start(cluster.lab, [vip]);
  await meanwhile?.();
  await traffic.served(60);
  await traffic.settled();
  const report = await traffic.report(vip);
  assert.deepEqual(harm(report), {});
  return [...new Set(report.attempts.map(({ node }) => node))].sort().join();
}

test('behind a stateful firewall, the holder serves every connection', async () => {
  const holder = await release.observer.waitForHolder(vip);
  assert.equal(await servingNodes(() => untilCause(/^a stateful firewall/)), holder);
});

test('behind an anti-spoofing filter, the holder serves every connection', async () => {
  const holder = await release.observer.waitForHolder(vip);
  const nodes = await servingNodes(async () => {
    await networks.antiSpoofing(cluster.lab.hosts);
    await networks.statefulFirewall([]);
    await untilCause(/^an anti-spoofing filter/);
  });
  assert.equal(nodes, holder);
});

test('on the bridges alone, the connections are spread', async () => {
  const client = await Sampler.start(cluster.lab.client);
  const nodes = await servingNodes(async () => {
    await networks.antiSpoofing([]);
    await client.untilNodes([vip], 'n2,n3');
  });
  assert.equal(nodes, 'n2,n3');
});
