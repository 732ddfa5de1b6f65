/** Holdfast alongside a real kube-proxy in nftables mode, each with another version of nft. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { carriedBy, statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { untilFinding } from '../harness/findings.ts';
import { type Host, launcher } from '../harness/host.ts';
import { addNode, startKubeProxy } from '../harness/kube-node.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { type NftVersion, nftProgram, pathWithNft } from '../harness/nft-versions.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilServedBy } from '../harness/service.ts';
import { podOf } from '../harness/spread-cluster.ts';
import { Traffic } from '../harness/traffic.ts';

/** Three voters that relay, before kube-proxy starts: the order after a boot. */
async function withCluster(
  version: NftVersion,
  program: string,
  play: (cluster: ProxiedCluster) => Promise<void>,
): Promise<void> {
  process.env.PATH = pathWithNft(version);
  await using lab = await createLab({ hosts: 4, ipv6: true, program });
  try {
    const observer = await Observer.start(lab);
    const cluster = await ProxiedCluster.form(lab, 'voter');
    for (const host of cluster.members) {
      const relays = async (): Promise<boolean> =>
        (await statusOf(host)).frontends[0]?.dataPath === 'relay';
      await until(relays, { everyMs: 200, what: `${host.name} to relay` });
    }
    for (const host of cluster.members) await addNode(cluster.api, host);
    await cluster.expose('web', [4]);
    await play(cluster);
    assertNeverTwo(await observer.report(lab.vip));
  } catch (error) {
    throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
  }
}

async function startProxies(cluster: ProxiedCluster, version: NftVersion): Promise<void> {
  for (const host of cluster.members) {
    await cluster.proxies.get(host)?.stop();
    const env = { PATH: pathWithNft(version) };
    cluster.proxies.set(host, startKubeProxy(cluster.api, host, ['--proxy-mode=nftables'], env));
  }
}

/** The VIP and the Service, from outside, from these hosts and from their pods. */
async function untilServed(cluster: ProxiedCluster, hosts: readonly Host[]): Promise<void> {
  const { client, vip } = cluster.lab;
  const pods = hosts.map((host) => ({
    ...podOf(host),
    directory: host.directory,
    adopt: host.adopt.bind(host),
  }));
  const names = hosts.map(({ name }) => name);
  for (const from of [client, ...hosts, ...pods]) {
    await using traffic = await Traffic.start(from, { address: vip, port: apiServerPort });
    await untilServedBy(traffic, names);
    for (const address of ['10.77.0.200', 'fd77::200']) {
      await until(async () => (await cluster.get(address, from)) !== null, {
        what: `${address} to reply to ${from.namespace}`,
      });
    }
  }
}

async function restartAndFailOver(cluster: ProxiedCluster): Promise<void> {
  const { members, raft, lab } = cluster;
  await untilServed(cluster, members);
  for (const host of members) {
    await host.stopAgent();
    await host.must(['cleanup']);
    await host.startAgent();
    await raft.settled();
  }
  await untilServed(cluster, members);
  const leader = (await raft.leader()) ?? assert.fail('no leader');
  await lab.switch.cut(leader.name);
  await leader.killAgent();
  await untilServed(
    cluster,
    members.filter((host) => host !== leader),
  );
  await lab.switch.heal();
  await leader.startAgent();
  await untilServed(cluster, members);
}

test('with nft 1.0.6, which a kube-proxy with 1.1.3 makes crash, the proxy serves', async () => {
  await withCluster('1.0.6', launcher, async (cluster) => {
    const { members } = cluster;
    await startProxies(cluster, '1.1.3');
    for (const host of members) await carriedBy(host, 'proxy');
    await restartAndFailOver(cluster);
    for (const { name } of members) {
      const pattern = new RegExp(
        `${name}: nft 1.0.6 crashes with SIGSEGV.*avoidance.*1.1.2 or later`,
      );
      await untilFinding(members, 'degraded', 'nft-unusable', pattern);
    }
    for (const host of members) {
      assert.doesNotMatch(await shell(host, `${nftProgram('1.1.3')} list tables`), /holdfast/);
    }
  });
});
