/**
 * Records the sample of each state format that has none yet. It runs the first release of that
 * format in a lab, uses its features through its command line and a real API server, and archives
 * what its stopped agents leave on disk. Needs root.
 */
import assert from 'node:assert/strict';
import { copyFileSync, existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { until } from '../lab/harness/clock.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import type { Host } from '../lab/harness/host.ts';
import { KubeApi } from '../lab/harness/kube-api.ts';
import { addNode } from '../lab/harness/kube-node.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { buildRelease, type Release } from '../lab/harness/released-build.ts';
import { must } from '../lab/harness/shell.ts';
import { archiveOf, sampledReleases, voterNames } from './samples.ts';
import { sampleSpec } from './spec.ts';

/** Time for the agents to record what they find by themselves, such as the link self-test. */
const OBSERVE_MS = 8_000;
const shop = '/api/v1/namespaces/shop/services';

interface Service {
  readonly metadata: { readonly name: string };
  readonly status: { readonly loadBalancer: { readonly ingress?: readonly { ip: string }[] } };
}

/** Repeats a command that the cluster refuses while it elects a leader or changes its members. */
function eventually(host: Host, line: string, input?: string): Promise<string> {
  return until(() => host.must(line.split(' '), input === undefined ? {} : { input }), {
    everyMs: 500,
    what: line,
  });
}

async function admit(lab: Lab, name: string, { token, caHash }: InitResult): Promise<void> {
  const peer = lab.host('n1').address;
  await eventually(
    lab.host(name),
    `join ${peer}:7443 --token ${token} --ca-hash ${caHash} --name ${name}`,
  );
  await lab.host(name).startAgent();
}

/** Three voters, a removed member and, from format 7, a speaker and a rotated CA. */
async function formCluster(lab: Lab, format: number): Promise<InitResult> {
  const [n1, n4] = [lab.host('n1'), lab.host('n4')];
  const init = (await n1.json(['init', '--vip', lab.vip, '--name', 'n1'])) as InitResult;
  await n1.startAgent();
  copyFileSync(join(n1.dataDir, 'pki/node.crt'), join(lab.directory, 'tls.crt'));
  copyFileSync(join(n1.dataDir, 'pki/node.key'), join(lab.directory, 'tls.key'));
  writeFileSync(join(lab.directory, 'secret'), 'throwaway', { mode: 0o600 });
  const { timing, vips } = sampleSpec(5, lab.directory) as { timing: object; vips: object[] };
  await applySpec(n1, { timing, vips });
  for (const name of ['n2', 'n3', 'n4']) await admit(lab, name, init);
  await n4.stopAgent();
  await eventually(n1, 'member remove n4');
  await n4.must(['reset', '--yes']);
  await eventually(n1, 'member can-stop n3');
  await eventually(n1, 'member set n2 --priority -3');
  await eventually(n1, 'token create --uses 2 --description spare');
  const revoked = (await n1.json(['token', 'create'])) as { token: string; id: string };
  await eventually(n1, `token revoke ${revoked.id}`);
  if (format < 7) return init;

  const { caHash } = (await n1.json(['cert', 'rotate-ca'])) as InitResult;
  await admit(lab, 'n4', (await n1.json(['token', 'create', '--role', 'speaker'])) as InitResult);
  await eventually(n1, 'token create --local');
  return { ...init, caHash };
}

async function applySpec(host: Host, spec: object): Promise<void> {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  await eventually(host, 'apply -f - --yes', JSON.stringify(document));
}

/** Returns the addresses that the Services have got. */
async function useKubernetes(lab: Lab, format: number): Promise<Record<string, string[]>> {
  const api = await KubeApi.start(lab.client);
  const labels = { edge: 'true' };
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'shop', labels } });
  for (const host of lab.hosts) {
    await addNode(api, host);
    await api.call('PATCH', `/api/v1/nodes/${host.name}`, { metadata: { labels } });
  }
  const flags = format >= 8 ? ' --crds --mark-dead-pods' : '';
  await eventually(lab.host('n1'), `kubernetes connect --kubeconfig ${api.kubeconfig}${flags}`);

  const create = async (name: string, annotations: object, spec: object = {}): Promise<void> => {
    await api.call('POST', shop, {
      metadata: { name, labels, annotations },
      spec: { type: 'LoadBalancer', selector: { app: name }, ports: [{ port: 80 }], ...spec },
    });
    await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices', {
      metadata: { name, labels: { 'kubernetes.io/service-name': name } },
      addressType: 'IPv4',
      endpoints: [{ addresses: ['10.244.2.7'], nodeName: 'n2', conditions: { ready: true } }],
    });
  };
  const shared = { 'holdfast/sharing-key': 'dns' };
  await create('web', {}, { ipFamilyPolicy: 'RequireDualStack' });
  await create('dns-tcp', shared, { ports: [{ port: 53 }] });
  await create('dns-udp', shared, { ports: [{ port: 53, protocol: 'UDP' }] });
  await create('local', { 'holdfast/egress': 'true' }, { externalTrafficPolicy: 'Local' });
  await create('routed', { 'holdfast/pool': 'routed' });
  await create('mapped', { 'holdfast/pool': 'mapped', 'holdfast/upnp': 'true' });
  await create('gone', {});
  // These two stay pending: the lab has no DHCP server, and no pool has that name.
  await create('leased', { 'holdfast/pool': 'leased', 'holdfast/dhcp-hostname': 'shop' });
  await create('pending', { 'holdfast/pool': 'missing' });
  if (format >= 8) {
    await createResources(api);
    await create('custom', { 'holdfast/pool': 'custom' });
  }

  const addresses = async (): Promise<Record<string, string[]>> => {
    const { items } = await api.call<{ items: Service[] }>('GET', shop);
    return Object.fromEntries(
      items.flatMap(({ metadata, status: { loadBalancer } }) =>
        loadBalancer.ingress
          ? [[`shop/${metadata.name}`, loadBalancer.ingress.map(({ ip }) => ip)]]
          : [],
      ),
    );
  };
  await until(async () => Object.keys(await addresses()).length === (format >= 8 ? 8 : 7), {
    everyMs: 500,
    what: 'the addresses of the Services',
    saw: addresses,
  });
  await api.call('DELETE', `${shop}/gone`);
  await api.call('PATCH', '/api/v1/nodes/n3', { spec: { unschedulable: true } });
  if (format >= 13) {
    // The Service `custom` retains its address, although the pool no longer has it.
    const spec = { addresses: ['10.77.0.204/30'] };
    await api.call('PATCH', '/apis/holdfast.io/v1/addresspools/custom', { spec });
  }
  return await until(
    async () => {
      const remaining = await addresses();
      return 'shop/gone' in remaining ? undefined : remaining;
    },
    { what: 'the deletion of a Service' },
  );
}

async function createResources(api: KubeApi): Promise<void> {
  const resources = {
    addresspools: ['AddressPool', { addresses: ['10.77.0.200/30'], autoAssign: false }],
    bgppeers: ['BGPPeer', { address: '10.77.0.2', peerAs: 64500, localAs: 64501 }],
  } as const;
  for (const [plural, [kind, spec]] of Object.entries(resources)) {
    const object = { apiVersion: 'holdfast.io/v1', kind, metadata: { name: 'custom' }, spec };
    await api.call('POST', `/apis/holdfast.io/v1/${plural}`, object);
  }
}

async function record(release: Release): Promise<void> {
  const { format } = release;
  await using lab = await createLab({ hosts: 4, ipv6: true, program: await buildRelease(release) });
  const n1 = lab.host('n1');
  const { token, caHash } = await formCluster(lab, format);
  await applySpec(n1, sampleSpec(format, lab.directory));
  const addresses = format >= 7 ? await useKubernetes(lab, format) : {};
  await eventually(n1, `member drain n3${format >= 13 ? ' --force' : ''}`);
  await sleep(OBSERVE_MS);

  const printed = {
    recordedAt: new Date().toISOString(),
    spec: await n1.json(['get', 'spec']),
    members: await n1.json(['member', 'list']),
    tokens: await n1.json(['token', 'list']),
    addresses,
    token,
    caHash,
  };
  writeFileSync(join(lab.directory, 'printed.json'), JSON.stringify(printed, null, 2));
  await n1.must(['snapshot', 'save', join(lab.directory, 'backup.snap')]);
  // A member learns with the next heartbeat that an entry is committed.
  await sleep(1_000);
  assert.ok(voterNames.every((name) => lab.host(name).agentRuns));
  await Promise.all(lab.hosts.map((host) => host.stopAgent(30_000)));
  const files = ['printed.json', 'backup.snap', ...voterNames.map((name) => `${name}/data`)];
  await must(['tar', '-czf', archiveOf(format), '-C', lab.directory, ...files]);
}

for (const release of sampledReleases) {
  if (existsSync(archiveOf(release.format))) continue;
  process.stdout.write(`recording format ${release.format} with ${release.version}\n`);
  await record(release);
}
