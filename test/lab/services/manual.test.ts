/**
 * Applies the manifests of the guides, unchanged, to a real API server, and checks the addresses
 * that they get. The diagnostics of a run are the sample output of those guides.
 */
import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, type TestContext, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { parseAllDocuments } from 'yaml';
import { binary } from '../../kubernetes/binaries.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { startKubeProxy } from '../harness/kube-node.ts';
import type { Lab } from '../harness/lab.ts';
import {
  clientAddress,
  createManualSite,
  identityOf,
  nodeAddress,
  nodeName,
} from '../harness/manual-site.ts';
import { inNamespace } from '../harness/namespace.ts';
import { addPod } from '../harness/pods.ts';
import { nodesIn, Sampler, startServicePod } from '../harness/sampler.ts';
import { untilHealthy } from '../harness/service.ts';
import { must } from '../harness/shell.ts';

const guides = join(import.meta.dirname, '../../../docs/guides');
const POD_PORT = 8090;

/** For each guide with pools: the address that each of them gives to a Service. */
const poolAddresses: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  'bgp.md': { routed: '10.77.1.1' },
  'multiple-clusters.md': { shared: '10.0.0.240' },
  'second-network.md': { dmz: '10.0.50.200' },
  'pools.md': { default: '10.0.0.200', public: '10.0.0.240', gold: '10.0.0.246' },
};
const pagesWithServices = ['egress.md', 'services.md'];

interface Manifest {
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly namespace?: string };
  readonly spec: V1Service['spec'] & { readonly shared?: string };
}

let lab: Lab;
let api: KubeApi;
let client: Sampler;

before(async () => {
  lab = await createManualSite(3);
  const first = lab.host('n1');
  for (const [at, host] of lab.hosts.entries()) {
    host.agentWrapper = asUnit([host.directory]);
    startServicePod(host, (await addPod(lab, host, at + 1)).namespace, POD_PORT);
  }
  const [started, { init }] = await Promise.all([
    KubeApi.start(lab.client),
    Cluster.initialise({ ...lab, vips: [] }, first, identityOf(first)),
  ]);
  api = started;
  const secrets = ['--token', init.token, '--ca-hash', init.caHash];
  for (const host of lab.hosts.slice(1)) {
    await host.must(['join', nodeAddress(first), ...secrets, ...identityOf(host)]);
    await host.startAgent();
  }
  for (const host of lab.hosts) {
    const [name, address] = [nodeName(host), nodeAddress(host)];
    const status = { addresses: [{ type: 'InternalIP', address }] };
    await api.call('POST', '/api/v1/nodes', { metadata: { name }, status });
    startKubeProxy(api, host, ['--proxy-mode=nftables', `--hostname-override=${name}`]);
  }
  const connect = ['kubernetes', 'connect', '--crds', '--no-discovery'];
  await first.must([...connect, '--kubeconfig', api.kubeconfig]);
  await kubectl('create namespace traefik');
  await kubectl('label namespace default tier=gold');
  client = await Sampler.start(lab.client);
});
after(() => lab?.close());

/** The complete Kubernetes objects in a guide's YAML blocks. */
function manifestsOf(page: string): readonly Manifest[] {
  const blocks = readFileSync(join(guides, page), 'utf8').matchAll(/^```yaml\n(.*?)^```/gms);
  return [...blocks]
    .filter(([, text = '']) => /^apiVersion: /m.test(text))
    .flatMap(([, text = '']) => parseAllDocuments(text).map((it) => it.toJS() as Manifest));
}

function kubectl(line: string, items: readonly object[] = []): Promise<string> {
  const flags = [`--kubeconfig=${api.kubeconfig}`, `--cache-dir=${lab.directory}/kubectl`];
  const argv = [binary('kubectl'), ...flags, ...line.split(' ')];
  const input = items.map((item) => `---\n${JSON.stringify(item)}\n`).join('');
  return must(inNamespace(lab.client.namespace, argv), { input });
}

/** Runs a `kubectl` or `holdfast` command, and reports its output as a diagnostic. */
async function show(t: TestContext, command: string): Promise<string> {
  const [program, ...args] = command.split(' ');
  const output =
    program === 'kubectl' ? await kubectl(args.join(' ')) : (await lab.host('n1').cli(args)).stdout;
  t.diagnostic(`$ ${command}\n${output}`);
  return output;
}

function untilAddress(name: string, expected: string, namespace = 'default'): Promise<void> {
  const path = `/api/v1/namespaces/${namespace}/services/${name}`;
  const read = async (): Promise<unknown> =>
    (await api.call<V1Service>('GET', path)).status?.loadBalancer?.ingress?.[0]?.ip;
  return untilEqual(`the address of ${name}`, read, expected);
}

/** Does the work of the controller manager: gives a Service the pods on node2 and node3. */
async function addEndpoints({ metadata, spec }: Manifest): Promise<void> {
  const { name, namespace = 'default' } = metadata;
  await api.call('POST', `/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices`, {
    metadata: { name, labels: { 'kubernetes.io/service-name': name } },
    addressType: 'IPv4',
    endpoints: [2, 3].map((at) => ({ addresses: [`10.244.${at}.2`], nodeName: `node${at}` })),
    ports: spec.ports?.map(({ name = '', protocol }) => ({ name, protocol, port: POD_PORT })),
  });
}

/** Waits until the distinct replies, each `NODE CLIENT-ADDRESS`, satisfy `check`. */
async function untilReplies(
  [protocol, address, port]: readonly ['tcp' | 'udp', string, number],
  check: (replies: readonly string[]) => boolean,
): Promise<void> {
  let seen: string[] = [];
  const matches = async (): Promise<boolean> => {
    const options = { protocol, port, sources: Array(40).fill(null), timeoutMs: 1_000 };
    seen = [...new Set(await client.replies(address, options))];
    return check(seen);
  };
  await until(matches, { what: `replies from ${address}:${port}`, everyMs: 300, saw: () => seen });
}

const fromBothPods = (replies: readonly string[]): boolean => nodesIn(replies) === 'n2,n3';

test('every guide with a manifest is tested here', () => {
  // Cilium's policy needs Cilium. test/cilium/network-policy.ts applies one with the same rule.
  const hasManifest = (page: string): boolean =>
    manifestsOf(page).some(({ kind }) => kind !== 'CiliumNetworkPolicy');
  const pages = globSync('*.md', { cwd: guides }).filter(hasManifest);
  assert.deepEqual(pages.sort(), [...Object.keys(poolAddresses), ...pagesWithServices].sort());
});

test('services.md: each example gets its address, and serves a client', async (t) => {
  await kubectl('apply -f -', manifestsOf('pools.md').slice(0, 1));
  const services = manifestsOf('services.md');
  await Promise.all(services.map(addEndpoints));
  await kubectl('apply -f -', services);
  await untilAddress('web', '10.0.0.200');
  await untilAddress('dns', '10.0.0.210');
  await untilAddress('dns-admin', '10.0.0.210');
  await untilAddress('traefik', '10.0.0.211', 'traefik');

  await untilReplies(['tcp', '10.0.0.200', 80], fromBothPods);
  await untilReplies(['tcp', '10.0.0.210', 53], fromBothPods);
  await untilReplies(['udp', '10.0.0.210', 53], fromBothPods);
  await untilReplies(['tcp', '10.0.0.210', 80], fromBothPods);
  await untilReplies(
    ['tcp', '10.0.0.211', 443],
    (replies) => fromBothPods(replies) && replies.every((it) => it.endsWith(clientAddress)),
  );
  await untilHealthy(lab.hosts);
  await show(t, 'kubectl get service web');
  await show(t, 'kubectl get service dns dns-admin');
  await show(t, 'kubectl get addresspools');
  await show(t, 'holdfast status');
  await show(t, 'holdfast service list');
  await show(t, 'holdfast service check dns');
});

test('services.md: a request outside the pools stays pending, and says why', async (t) => {
  await api.createService('mail', {}, { 'holdfast/addresses': '10.0.0.25' });
  const events = 'events --for service/mail';
  await until(async () => (await kubectl(events)).includes('AddressNotAllowed'), {
    what: 'the Event',
    everyMs: 500,
  });
  assert.match(await show(t, 'kubectl get service mail'), /<pending>/);
  await show(t, `kubectl ${events}`);
  await show(t, 'holdfast service check mail');
  await kubectl('delete service mail');
});

test('egress.md: the Service gets an address', async () => {
  const services = manifestsOf('egress.md');
  await kubectl('apply -f -', services);
  await untilAddress('billing', '10.0.0.201');
  await kubectl('delete -f -', [...services, ...manifestsOf('services.md')]);
  await kubectl('delete addresspool default');
});

for (const [page, addresses] of Object.entries(poolAddresses)) {
  test(`${page}: each pool is accepted, and gives out an address`, async (t) => {
    const manifests = manifestsOf(page);
    const pools = manifests.filter(({ kind }) => kind === 'AddressPool');
    assert.deepEqual(
      pools.map(({ metadata }) => metadata.name),
      Object.keys(addresses),
    );
    await kubectl('apply -f -', manifests);
    t.after(() => kubectl('delete -f -', manifests));
    for (const { metadata, spec } of pools) {
      const { name } = metadata;
      const expected = addresses[name] ?? '';
      // A shared pool gives out only the addresses that are requested.
      const request = spec.shared ? { 'holdfast/addresses': expected } : { 'holdfast/pool': name };
      await api.createService('web', {}, request);
      await untilAddress('web', expected).finally(() => kubectl('delete service web'));
    }
    await show(t, 'kubectl get addresspools');
  });
}
