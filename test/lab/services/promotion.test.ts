/**
 * Workers get the voter label, so the chart replaces their speaker pods with voter pods, which
 * join as new members. Their connections continue, spread or handed over, in both families.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { RESTARTS_WITHIN_MS } from '../../../src/cluster/grants/stop-turns.ts';
import type { Verdict } from '../../../src/cluster/operations.ts';
import type { ServicesStatus } from '../../../src/cluster/status/document.ts';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { askStatus, withAgentOf } from '../harness/agent-view.ts';
import { patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { addNode, startKubeProxy } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { PatientClient } from '../harness/patient-client.ts';
import { PodRelease } from '../harness/pod-release.ts';
import { addPod } from '../harness/pods.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { SAMPLE_PORT, Sampler, startServicePod } from '../harness/sampler.ts';

const spread = ['10.77.0.200', 'fd77::200'];
const plain = ['10.77.0.201', 'fd77::201'];
const vips = [...spread, ...plain];
const load = { keptAtOnce: 20, silenceTimeoutMs: patienceMs };

async function expose(api: KubeApi, addresses: readonly string[], policy: string): Promise<void> {
  const name = policy.toLowerCase();
  for (const family of [4, 6]) {
    await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
      metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
      addressType: `IPv${family}`,
      endpoints: [2, 3, 4].map((at) => ({
        addresses: [family === 4 ? `10.244.${at}.2` : `fd44:${at}::2`],
        nodeName: `n${at}`,
      })),
      ports: [{ name: '', port: SAMPLE_PORT }],
    });
  }
  await api.createService(
    name,
    {
      ipFamilyPolicy: 'RequireDualStack',
      externalTrafficPolicy: policy,
      ports: [{ port: SAMPLE_PORT }],
    },
    { 'holdfast/addresses': addresses.join() },
  );
}

function untilRoles(host: Host, expected: RegExp): Promise<unknown> {
  let roles = '';
  return until(
    async () => {
      const { members = [] } = (await askStatus(host).catch(() => null)) ?? {};
      roles = members
        .map(({ name, role }) => `${name} ${role}`)
        .sort()
        .join();
      return expected.test(roles);
    },
    { everyMs: 250, what: `roles like ${expected}`, saw: () => roles },
  );
}

function untilHeldBy(voter: Host, holders: RegExp): Promise<unknown> {
  return until(
    async () => {
      const listed = (await voter.json(['service', 'list'])) as Pick<ServicesStatus, 'vips'>;
      const held = listed.vips.filter((it) => it.state === 'held' && holders.test(`${it.holder}`));
      return held.length === vips.length;
    },
    { everyMs: 500, what: `all VIPs to be held by ${holders}` },
  );
}

async function assertUnharmed(traffic: ServiceTraffic, when: string): Promise<void> {
  await traffic.served(10);
  await traffic.settled();
  for (const vip of vips) assert.deepEqual(harm(await traffic.report(vip)), {}, `${vip} ${when}`);
}

/** n1 is the sole voter, and is drained. The others are speakers, of which n3 holds all VIPs. */
async function install(lab: Lab): Promise<PodRelease> {
  const [n1, n2, n3, n4] = lab.hosts as [Host, Host, Host, Host];
  const api = await KubeApi.start(lab.client);
  const release = await PodRelease.install(api);
  for (const [at, host] of lab.hosts.entries()) {
    const role = host === n1 ? 'voter' : 'speaker';
    startServicePod(host, (await addPod(lab, host, at + 1)).namespace, SAMPLE_PORT);
    await addNode(api, host);
    await release.label(host.name, role);
    startKubeProxy(api, host, ['--proxy-mode=nftables']);
    await release.start(host, role);
  }
  await untilRoles(n1, /n1 voter,n2 speaker,n3 speaker,n4 speaker/);
  const document = (await n1.json(['get', 'spec'])) as { readonly spec: object };
  const timing = { heartbeat: '100ms', promise: '2500ms', jitter: '400ms' };
  const pools = [{ name: 'main', addresses: vips, spread: true, rebalance: false }];
  const input = JSON.stringify({ ...document, spec: { ...document.spec, timing, pools } });
  await n1.must(['apply', '-f', '-', '--yes'], { input });

  for (const { name } of [n1, n2, n4]) await n1.must(['member', 'drain', name]);
  await expose(api, spread, 'Local');
  await expose(api, plain, 'Cluster');
  await untilHeldBy(n1, /n3/);
  for (const { name } of [n2, n4]) await n1.must(['member', 'undrain', name]);
  for (const host of [n2, n3, n4]) {
    const hasRules = async (): Promise<boolean> => {
      const rules = await shell(host, 'nft list ruleset');
      return vips.every((vip) => rules.includes(vip));
    };
    await until(hasRules, { everyMs: 200, what: `kube-proxy's rules on ${host.name}` });
  }
  await (await Sampler.start(lab.client)).untilNodes(vips, 'n2,n3,n4');
  return release;
}

test('speakers that become voters keep their connections', async () => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const [n1, n2, n3, n4] = lab.hosts as [Host, Host, Host, Host];
  const release = await install(lab);
  await using traffic = await ServiceTraffic.start(lab, vips, load);

  // Idle connections are in no holder's cache after the VIP has moved.
  await using idle = await PatientClient.create(lab.client, { everyMs: 0, timeoutMs: 0 });
  for (const address of spread) {
    for (const { name } of Array<readonly Host[]>(8).fill([n2, n3]).flat())
      await idle.keep({ address, port: SAMPLE_PORT, protocol: 'tcp' }, name);
  }
  for (const host of [n2, n3]) await release.label(host.name, 'voter');
  await release.stop(n2);
  await release.stop(n3);
  await untilHeldBy(n1, /n4/);

  // Both have joined again, and neither has a responder yet.
  for (const host of [n2, n3]) await release.join(host, 'voter');
  await untilRoles(n1, /n2 learner,n3 learner/);
  const ended = (await idle.echo()).flatMap((connection) => connection.ended ?? []);
  assert.deepEqual(ended, []);
  for (const host of [n2, n3]) await release.start(host, 'voter');
  await untilRoles(n3, /n2 voter,n3 voter/);
  await assertUnharmed(traffic, 'after the promotion');

  for (const { name } of [n2, n4]) await n1.must(['member', 'drain', name]);
  await untilHeldBy(n1, /n3/);
  await assertUnharmed(traffic, 'after the VIPs have returned');
  await Promise.all(lab.hosts.map((host) => release.stop(host)));
});

test('a holder waits for its only successor, which has joined but has no agent yet', async () => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const [n1, n2, n3, n4] = lab.hosts as [Host, Host, Host, Host];
  const release = await install(lab);
  await n1.must(['member', 'drain', n4.name]);
  // A new leader waits for every member anyway.
  await pause(RESTARTS_WITHIN_MS);
  await using traffic = await ServiceTraffic.start(lab, vips, load);
  const requestTurn = (): Promise<Verdict> =>
    withAgentOf(n3, (agent) => agent.requestStopTurn({ name: n3.name }));

  for (const host of [n2, n3]) await release.label(host.name, 'voter');
  await release.stop(n2);
  await release.join(n2, 'voter');
  await untilRoles(n1, /n2 learner/);
  assert.match((await requestTurn()).reason, /^n2 cannot take \S+ over yet/);

  await release.start(n2, 'voter');
  await until(async () => (await requestTurn()).ok, { everyMs: 250, what: "n3's turn to stop" });
  await release.start(n3, 'voter');
  await untilRoles(n3, /n2 voter,n3 voter/);
  await assertUnharmed(traffic, 'after the promotion');
  await Promise.all(lab.hosts.map((host) => release.stop(host)));
});
