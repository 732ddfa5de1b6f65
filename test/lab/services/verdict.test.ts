/** The verdict of a cluster without a control-plane VIP, compared with what a UDP client gets. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { headline } from '../../../src/cli/status-text.ts';
import { askStatus } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { nodesIn, SAMPLE_PORT, Sampler, startServicePod } from '../harness/sampler.ts';
import { untilStatus, untilWarning } from '../harness/service.ts';
import { podOf } from '../harness/spread-cluster.ts';

const inDefault = '/api/v1/namespaces/default';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const vip = '10.77.0.200';
const POD_PORT = 8090;

interface Pod {
  readonly metadata: { readonly uid: string };
  readonly status: { readonly conditions?: readonly { readonly reason?: string }[] };
}

let lab: Lab;
let cluster: ProxiedCluster;
let client: Sampler;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  await shell(n1, `ip route replace default via ${lab.client.address}`);
  cluster = await ProxiedCluster.form({ ...lab, vips: [] });
  for (const host of [n2, n3]) startServicePod(host, podOf(host).namespace, POD_PORT);
  client = await Sampler.start(lab.client);
  await cluster.api.call('POST', `${inDefault}/serviceaccounts`, { metadata: { name: 'default' } });
});
after(() => lab?.close());

/** The replies to new flows: the names of nodes, or errors. */
async function replies(): Promise<string> {
  const sources = Array(16).fill(null);
  return nodesIn(await client.replies(vip, { protocol: 'udp', sources, timeoutMs: 1_000 }));
}

async function untilReplies(expected: RegExp): Promise<void> {
  let seen = '';
  const matches = async (): Promise<boolean> => {
    seen = await replies();
    return expected.test(seen);
  };
  await until(matches, { everyMs: 300, what: `replies like ${expected}`, saw: () => seen });
}

async function untilNothingToSay(): Promise<void> {
  for (const host of cluster.members) {
    await untilStatus(host, 'no warning', (it) => it.verdict === 'healthy' && !it.warnings[0]);
  }
}

/** The headlines that the members report while `action` runs. */
async function headlinesDuring(action: () => Promise<void>): Promise<string[]> {
  const seen = new Set<string>();
  let isDone = false;
  const watch = async (host: Host): Promise<void> => {
    for (; !isDone; await lasting(100)) {
      const status = await askStatus(host).catch(() => null);
      if (status !== null) seen.add(`${host.name} ${headline(status, 0)}`);
    }
  };
  const watches = cluster.members.map(watch);
  await action().finally(() => {
    isDone = true;
  });
  await Promise.all(watches);
  return [...seen];
}

test('a Service is DOWN while no member is a Node, and then has no warning', async () => {
  const { api } = cluster;
  const endpoints: object[] = [];
  for (const at of [2, 3]) {
    const [name, nodeName] = [`dns-${at}`, `n${at}`];
    const spec = { nodeName, containers: [{ name: 'dns', image: 'dns' }] };
    const pod = await api.call<Pod>('POST', `${inDefault}/pods`, { metadata: { name }, spec });
    const targetRef = { kind: 'Pod', name, uid: pod.metadata.uid };
    endpoints.push({ addresses: [`10.244.${at}.2`], nodeName, targetRef });
  }
  const labels = {
    'kubernetes.io/service-name': 'dns',
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  const ports = [{ name: '', protocol: 'UDP', port: POD_PORT }];
  const slice = { metadata: { name: 'dns', labels }, addressType: 'IPv4', endpoints, ports };
  await api.call('POST', slices, slice);
  await api.call('POST', '/api/v1/nodes', { metadata: { name: 'n4' } });
  await api.createService('dns', { ports: [{ protocol: 'UDP', port: SAMPLE_PORT }] });

  for (const host of cluster.members) {
    const pattern = /10.77.0.200 \(default\/dns\) is not forwarded: .* not a Kubernetes node/;
    assert.equal((await untilWarning(host, pattern)).verdict, 'down');
  }
  assert.doesNotMatch(await replies(), /n2|n3/);

  await cluster.addNodes();
  await untilReplies(/^n2,n3$/);
  for (const host of cluster.members)
    await untilStatus(host, 'a ready proxy', ({ services }) => services?.proxy === 'ready');
  await untilNothingToSay();
});

test('a restart of kube-proxy is no fault', async () => {
  const [{ holder = null } = {}] = await cluster.vips('dns');
  const host = lab.host(holder ?? '');
  const seen = await headlinesDuring(async () => {
    cluster.proxies.get(host)?.signalGroup('SIGKILL');
    await untilWarning(n1, /its kube-proxy has stopped/);
    cluster.startProxy(host);
    await untilReplies(/^n2,n3$/);
    await untilNothingToSay();
  });
  assert.deepEqual(
    seen.filter((line) => !line.includes('HEALTHY')),
    [],
  );
});

test('neither a lost quorum nor a rolling restart is DOWN', async (t) => {
  const seen = await headlinesDuring(async () => {
    await n1.stopAgent();
    await untilWarning(n2, /^no quorum, so changes to Services wait/);
    await untilReplies(/^n2,n3$/);
    await n1.startAgent();
    for (const host of [n2, n3]) {
      await untilNothingToSay();
      await host.stopAgent();
      await host.startAgent();
    }
    await untilNothingToSay();
  });
  t.diagnostic(seen.join('\n'));
  assert.deepEqual(
    seen.filter((line) => /DOWN|NOT served/.test(line)),
    [],
  );
  await untilReplies(/^n2,n3$/);
});

test('a dead node is DEGRADED while its pods count as ready, and a speaker confirms it', async (t) => {
  const { api } = cluster;
  const connect = ['kubernetes', 'connect', '--no-discovery', '--kubeconfig', api.kubeconfig];
  await n1.must([...connect, '--crds', '--no-avoid-dead-nodes']);
  await n3.killAgent();
  await lab.switch.cut('n3');
  for (const host of [n1, n2]) {
    const pattern = /^the node n3 is unreachable, but .* VIP 10.77.0.200 \(default\/dns\);/;
    assert.equal((await untilWarning(host, pattern)).verdict, 'degraded');
  }
  await untilReplies(/^(n2,(?!n3$).+|.+,n2)$/);
  t.diagnostic(await n2.must(['status']));
  const { code, stdout } = await n2.cli(['service', 'check', vip]);
  assert.equal(code, 1);
  assert.match(stdout, /^default\/dns fails at step nodes: pods on the unreachable node n3/m);

  await n1.must(['kubernetes', 'set', '--kubeconfig', api.kubeconfig, '--mark-dead-pods']);
  const isMarked = async (name: string): Promise<boolean> => {
    const { status } = await api.call<Pod>('GET', `${inDefault}/pods/${name}`);
    return status.conditions?.some(({ reason }) => reason === 'NodeUnreachable') === true;
  };
  await until(() => isMarked('dns-3'), { everyMs: 300, what: 'the pod to be marked' });
  assert.equal(await isMarked('dns-2'), false);

  // As the EndpointSlice controller would.
  const endpoints = [{ addresses: ['10.244.2.2'], nodeName: 'n2' }];
  await api.call('PATCH', `${slices}/dns`, { endpoints });
  await untilReplies(/^n2$/);
  await untilStatus(n2, 'HEALTHY', ({ verdict }) => verdict === 'healthy');
  await lab.switch.heal();
  await n3.startAgent();
  await untilNothingToSay();
});

test('a Service whose speaker has not started yet gets no Warning', async () => {
  const reasons = async (): Promise<string[]> => {
    const path = `${inDefault}/events?fieldSelector=involvedObject.name=late`;
    const { items } = await cluster.api.call<{ items: { reason: string }[] }>('GET', path);
    return items.map(({ reason }) => reason);
  };
  await n3.stopAgent();
  // The first Service may still be assigned to n3, until its last grant has expired.
  for (const name of ['early', 'late']) {
    await cluster.expose(name, [3], { spec: { externalTrafficPolicy: 'Local' } });
    const isUnassigned = async (): Promise<boolean> =>
      (await cluster.vips(name)).some(({ reason }) => reason.startsWith('no member can hold it'));
    await until(isUnassigned, { everyMs: 500, what: `${name} to have no holder` });
  }
  // Longer than a Service may otherwise be without a holder.
  await lasting(8_000);
  await n3.startAgent();
  await cluster.served(['late']);
  await until(async () => (await reasons()).includes('Holder'), { what: 'an Event' });
  assert.doesNotMatch((await reasons()).join(), /NoHolder/);
});

test('service check names the pods that a spread Service does not use', async () => {
  const spec = { externalTrafficPolicy: 'Local' };
  await cluster.expose('web', [2, 3, 4], { spec, annotations: { 'holdfast/spread': 'true' } });
  await cluster.served(['web']);
  await n1.must(['member', 'drain', 'n3']);
  let step: unknown;
  const namesBoth = async (): Promise<boolean> => {
    const { steps } = await cluster.check('web');
    const { status, message = '' } = steps.find((it) => it.step === 'nodes') ?? {};
    step = message;
    return status === 'warn' && message.endsWith('n3 (it is drained), n4 (it runs no member)');
  };
  await until(namesBoth, { everyMs: 500, what: 'a warning about n3 and n4', saw: () => step });
});

test('pool list shows AddressPools, and why one is empty', async () => {
  for (const [name, address] of Object.entries({ own: n2.address, zero: '10.77.1.0' })) {
    await cluster.api.call('POST', '/apis/holdfast.io/v1/addresspools', {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name },
      spec: { addresses: [address] },
    });
  }
  await untilWarning(n2, /pool own: its addresses belong to hosts/);
  await untilWarning(n2, /pool zero: it has only addresses that end in \.0/);
  const { stdout, stderr } = await n2.cli(['pool', 'list']);
  assert.match(stdout, /^main +spec +10.77.0.200.*\n^own +AddressPool +10.77.0.12 /m);
  assert.match(stderr, /pool own is empty.*\n.*pool zero is empty/);
});
