/** `bootstrap --kubernetes` against a real API server: formation, and what can go missing later. */
import assert from 'node:assert/strict';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { V1ConfigMap, V1Secret } from '@kubernetes/client-node';
import type { CreatedToken } from '../../../src/cluster/operations.ts';
import { secretValues } from '../../../src/pod/objects.ts';
import { askStatus, withAgentOf } from '../harness/agent-view.ts';
import { untilEqual } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { PodRelease, podObjects } from '../harness/pod-release.ts';
import { scan } from '../harness/seeded-services.ts';

const record = `${podObjects}/configmaps/holdfast-cluster`;
const vip = '10.78.0.1';

/** The members as a host with a quorum sees them. Learners count as voters. */
async function rolesOn(host: Host): Promise<string> {
  const { members, cluster } = await askStatus(host);
  assert.ok(cluster.quorum);
  const roles = members.map(({ name, role }) => `${name} ${role.replace('learner', 'voter')}`);
  return roles.sort().join(', ');
}

async function untilRoles(hosts: readonly Host[], expected: string): Promise<void> {
  for (const host of hosts) await untilEqual('the members', () => rolesOn(host), expected);
}

test('pods form a cluster and keep its identity', async (t) => {
  await using lab = await createLab({ hosts: 3 });
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const api = await KubeApi.start(lab.client);
  const release = await PodRelease.install(api);
  const usual = 'n1 voter, n2 voter, n3 speaker';
  let failure: unknown;
  const step = async (name: string, action: () => Promise<void>): Promise<void> => {
    await t.test(name, () =>
      action().catch((cause: unknown) => {
        failure = cause;
        throw new Error(logTails(lab, 2_500), { cause });
      }),
    );
    assert.ifError(failure);
  };
  const logs = (host: Host, pattern: RegExp): Promise<unknown> =>
    untilEqual(`${pattern} in the log`, async () => pattern.test(release.log(host)), true);
  const recordedId = async (): Promise<unknown> =>
    (await api.call<V1ConfigMap>('GET', record)).data?.clusterId;
  const controller = async (): Promise<unknown> => {
    const status = await withAgentOf(n1, (agent) => agent.kubernetesStatus());
    return status.connected && `${status.loadBalancerClass} ${status.controller.state}`;
  };
  const answers = async (): Promise<boolean> =>
    /^n\d$/.test((await scan(lab, [vip])).get(vip) ?? '');
  const stopAll = (): Promise<unknown> => Promise.all(lab.hosts.map((host) => release.stop(host)));
  const wipe = (host: Host): void => rmSync(host.dataDir, { recursive: true });
  let clusterId = '';

  await step('the founder waits for every voter Node, and a speaker for its Secret', async () => {
    for (const host of lab.hosts) await release.addNode(host, host === n3 ? 'speaker' : 'voter');
    await Promise.all([release.start(n1, 'voter'), release.start(n3, 'speaker')]);
    await logs(n1, /a new cluster needs every peer/);
    await logs(n3, /holdfast-speaker does not exist.*`kubectl label node NODE \S+control-plane=`/);
    await release.start(n2, 'voter');
    await untilRoles(lab.hosts, usual);
    clusterId = (await askStatus(n3)).cluster.id;
    assert.equal(await recordedId(), clusterId);
    assert.match(release.log(n1), /creating the cluster/);
  });

  await step('the controller connects by itself, and a Service gets its VIP', async () => {
    await untilEqual('the controller', controller, 'holdfast running');
    await n1.must(['pool', 'add', 'main', `${vip}/32`, '--interface', 'eth0']);
    await api.createService('web');
    await untilEqual('the VIP', answers, true);
  });

  await step('the speakers’ credential admits no voter', async () => {
    const secret = await api.call<V1Secret>('GET', `${podObjects}/secrets/holdfast-speaker`);
    const { token = '', caHash = '' } = secretValues(secret);
    const args = ['join', n1.address, '--role=voter', '--name=other', '--ca-hash', caHash];
    const { stderr } = await lab.client.cli(args, { env: { HOLDFAST_TOKEN: token } });
    assert.match(stderr, /a speaker token cannot admit a voter/);
    assert.ok(!existsSync(join(n3.dataDir, 'pki/bootstrap.key')));
  });

  await step('nothing answers without pods, and they restart without the API', async () => {
    await stopAll();
    assert.equal((await scan(lab, [vip])).get(vip) ?? '', '');
    api.server.signalGroup('SIGSTOP');
    for (const host of lab.hosts) release.restart(host, host === n3 ? 'speaker' : 'voter');
    await untilRoles(lab.hosts, usual);
    await untilEqual('the VIP', answers, true);
    api.server.signalGroup('SIGCONT');
  });

  await step('a reinstallation resumes the cluster, even without its objects', async () => {
    await stopAll();
    await release.recreateAccounts();
    for (const name of ['voter', 'speaker'])
      await api.call('DELETE', `${podObjects}/secrets/holdfast-${name}`);
    await api.call('DELETE', record);
    wipe(n2);
    wipe(n3);
    await release.start(n2, 'voter');
    await logs(n2, /a new cluster needs every peer/);
    await Promise.all([release.start(n1, 'voter'), release.start(n3, 'speaker')]);
    await untilRoles(lab.hosts, usual);
    assert.equal(await recordedId(), clusterId);
    await untilEqual('the controller', controller, 'holdfast running');
  });

  await step('new flags take effect', async () => {
    await release.start(n2, 'voter', ['--class=other', '--http-listen=127.0.0.1:7555']);
    await untilEqual('the controller', controller, 'other running');
    await n2.must(['pre-stop']);
    assert.equal((await n2.fetch('http://127.0.0.1:7555/readyz')).body.trim(), 'ok');
  });

  // This needs n1 as the sole voter, so it comes before the swap. In the swap, n1 may promote both
  // learners before it leaves, and then neither of them has a quorum alone.
  await step('members that were removed while they were down join again', async () => {
    await Promise.all([release.stop(n2), release.stop(n3)]);
    for (const { name } of [n2, n3]) await n1.must(['member', 'remove', name]);
    await Promise.all([release.start(n2, 'voter'), release.start(n3, 'speaker')]);
    await untilRoles(lab.hosts, usual);
  });

  await step('the sole voter and a speaker swap their roles', async () => {
    await Promise.all([release.label('n1', 'speaker'), release.label('n3', 'voter')]);
    await Promise.all([release.start(n1, 'speaker'), release.start(n3, 'voter')]);
    await untilRoles(lab.hosts, 'n1 speaker, n2 voter, n3 voter');
    assert.ok(!existsSync(join(n1.dataDir, 'pki/ca.key')));
  });

  await step('only deleting the record allows a new cluster, which a speaker follows', async () => {
    await Promise.all([release.stop(n2), release.stop(n3)]);
    wipe(n2);
    await release.label('n3', 'speaker');
    await release.start(n2, 'voter');
    await logs(n2, /records cluster \w+, but no voter Node has its data/);
    await api.call('DELETE', record);
    await untilRoles([n1, n2], 'n1 speaker, n2 voter');
    assert.notEqual(await recordedId(), clusterId);
  });

  await step('a voter of the former cluster waits until it is reset', async () => {
    await release.label('n3', 'voter');
    await release.start(n3, 'voter');
    await logs(n3, /is a voter of cluster \w+, but Kubernetes names .* `holdfast reset --yes`/);
    await n3.must(['reset', '--yes']);
    await untilRoles(lab.hosts, 'n1 speaker, n2 voter, n3 voter');
  });

  await step('a speaker pod joins a cluster that runs outside Kubernetes', async () => {
    await stopAll();
    wipe(n2);
    await n2.must(['init', '--name=n2', '--advertise', n2.address]);
    await n2.startAgent();
    const { token, caHash } = (await n2.json([
      'token',
      'create',
      '--role=speaker',
    ])) as CreatedToken;
    await api.call('PUT', `${podObjects}/secrets/holdfast-speaker`, {
      metadata: { name: 'holdfast-speaker' },
      stringData: { peers: `${n3.address},${n2.address}`, token, caHash },
    });
    await release.start(n1, 'speaker');
    await untilRoles([n1, n2], 'n1 speaker, n2 voter');
  });
});

test('pods use another port, and do not wait for a Windows Node', async () => {
  await using lab = await createLab({ hosts: 2 });
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const api = await KubeApi.start(lab.client);
  const release = await PodRelease.install(api);
  const metadata = { name: 'windows', labels: { 'kubernetes.io/os': 'windows' } };
  await api.call('POST', '/api/v1/nodes', { metadata });
  await release.label('windows', 'voter');
  await Promise.all([release.addNode(n1, 'voter'), release.addNode(n2, 'speaker')]);
  await Promise.all([release.start(n1, 'voter', ['--port=7446']), release.start(n2, 'speaker')]);
  await untilRoles(lab.hosts, 'n1 voter, n2 speaker');

  await release.start(n2, 'speaker', ['--port=7446']);
  await untilEqual(
    'the members',
    async () => (await askStatus(n2)).members.map(({ address }) => address).sort(),
    lab.hosts.map(({ address }) => `${address}:7446`),
  );
  await Promise.all(lab.hosts.map((host) => release.stop(host)));
});
