/** `migrate plan --resources` for Cilium, classes, Helm releases and old variables. */
import assert from 'node:assert/strict';
import { mkdtempDisposable, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { ResourcePlan } from '../../../src/migration/cli/kubernetes/resources.ts';
import { nodeSubnets } from '../../../src/migration/kubernetes/link-findings.ts';
import { parsePool } from '../../../src/services/resources/parse.ts';
import { command } from '../cli/world.ts';
import { parseKubeVip } from './planned.ts';

function object(kind: string, spec: object, name = 'edge'): object {
  return { kind, metadata: { name }, spec };
}

async function migrate(line: string, items: readonly object[]): ReturnType<typeof command> {
  await using directory = await mkdtempDisposable(join(tmpdir(), 'holdfast-resources-'));
  const file = join(directory.path, 'old.yaml');
  await writeFile(file, JSON.stringify({ kind: 'List', items }, null, 1));
  return await command(['migrate', ...line.split(' '), file]);
}

async function plan(flag: string, ...items: object[]): Promise<ResourcePlan> {
  const { code, out, err } = await migrate(`plan -o json --resources ${flag}`, items);
  assert.equal(code, 0, out + err);
  const result = JSON.parse(out) as ResourcePlan;
  for (const { metadata, spec } of result.resources)
    assert.ok('value' in parsePool({ ...metadata, spec }, []));
  return result;
}

function blockers({ remarks }: Pick<ResourcePlan, 'remarks'>): string[] {
  return remarks
    .filter(({ blocking }) => blocking)
    .map(({ what }) => what)
    .sort();
}

const ciliumPool = (spec: object = {}): object =>
  object('CiliumLoadBalancerIPPool', {
    blocks: [{ start: '10.1.0.5', stop: '10.1.0.9' }],
    ...spec,
  });
const policy = (spec: object = {}): object =>
  object('CiliumL2AnnouncementPolicy', { loadBalancerIPs: true, ...spec });
const metalLb = [
  object('IPAddressPool', { addresses: ['10.1.0.8/29'] }),
  object('L2Advertisement', { interfaces: ['eth0'] }),
];

test("translates Cilium's blocks, selectors and interface", async () => {
  const serviceSelector = {
    matchLabels: { 'io.kubernetes.service.namespace': 'shop', app: 'web' },
  };
  const nodeSelector = { matchLabels: { rack: 'a' } };
  const blocks = [{ cidr: '10.1.0.16/28' }, { cidr: '10.1.0.2/31' }, { start: '10.1.0.40' }];
  const result = await plan(
    '--cilium',
    ciliumPool({ blocks, serviceSelector, allowFirstLastIPs: 'No', disabled: true }),
    policy({ serviceSelector, nodeSelector, interfaces: ['^bond0\\.7$'] }),
    policy({ serviceSelector: { matchLabels: { app: 'other' } } }),
  );
  assert.deepEqual(blockers(result), []);
  assert.deepEqual(result.resources[0]?.spec, {
    addresses: ['10.1.0.17-10.1.0.30', '10.1.0.2/31', '10.1.0.40'],
    interface: 'bond0.7',
    autoAssign: false,
    onQuorumLoss: 'keep',
    namespaceSelectors: [{ matchLabels: { 'kubernetes.io/metadata.name': 'shop' } }],
    serviceSelectors: [{ matchLabels: { app: 'web' } }],
    nodeSelectors: [nodeSelector],
  });
});

test('reports what Cilium does differently', async () => {
  const result = await plan(
    '--cilium',
    ciliumPool({ serviceSelector: { matchLabels: { 'io.kubernetes.service.name': 'web' } } }),
    policy({ loadBalancerIPs: false, externalIPs: true }),
    object('CiliumBGPClusterConfig', {}),
  );
  assert.deepEqual(blockers(result), ['CiliumBGPClusterConfig', 'externalIPs', 'serviceSelector']);
  assert.equal(result.resources[0]?.spec.interface, 'none');
});

test("takes Cilium's interface patterns as names where they are", async () => {
  const expected = {
    'vlan7.40': 'vlan7.40',
    '^eno1': 'eno1',
    lan$: 'lan',
    '^eth': undefined,
    'eth.$': undefined,
  };
  for (const [pattern, name] of Object.entries(expected)) {
    const { resources } = await plan('--cilium', ciliumPool(), policy({ interfaces: [pattern] }));
    assert.equal(resources[0]?.spec.interface, name, pattern);
  }
});

test("a policy for some of Cilium's Services announces no others", async () => {
  const serviceSelector = { matchLabels: { exposed: 'lan' } };
  const interfaces = ['^eth0$'];
  const result = await plan('--cilium', ciliumPool(), policy({ serviceSelector, interfaces }));
  assert.deepEqual(blockers(result), ['serviceSelector']);
  assert.deepEqual(result.resources[0]?.spec.serviceSelectors, [serviceSelector]);
});

test("recognizes Cilium's resources under --metallb, and never runs their migration", async () => {
  const items = [ciliumPool(), policy({ interfaces: ['^en.+'] })];
  const { resources } = await plan('--metallb', ...items);
  assert.deepEqual(resources[0]?.spec.addresses, ['10.1.0.5-10.1.0.9']);
  const { err } = await migrate('run --metallb', items);
  assert.match(err, /CiliumLoadBalancerIPPool.*Replace another load balancer/s);
  assert.match((await migrate('plan --resources --cilium', metalLb)).err, /no CiliumLoadBalancer/);
});

test("reports MetalLB's class and nodes from its workloads or Helm values", async () => {
  const nodeSelector = { rack: 'a' };
  const containers = [{ image: 'metallb/speaker:v0.14.9', args: ['--lb-class=corp.test/edge'] }];
  const values = { loadBalancerClass: 'corp.test/edge', speaker: { nodeSelector } };
  for (const source of [
    object('DaemonSet', { template: { spec: { containers, nodeSelector } } }),
    object('HelmRelease', { chart: { spec: { chart: 'metallb' } }, values }),
    object('HelmRelease', { chartRef: { kind: 'OCIRepository', name: 'metallb' }, values }),
    object('HelmChart', { chart: 'metallb/metallb', valuesContent: JSON.stringify(values) }),
  ]) {
    const result = await plan('--metallb', ...metalLb, source);
    assert.deepEqual(blockers(result), ['loadBalancerClass', 'nodeSelector']);
    assert.match(
      JSON.stringify(result.remarks),
      /services.loadBalancerClass=corp.test\/edge and services.classOnly=true/,
    );
  }
  const indirect = object('HelmRelease', {
    chart: { spec: { chart: 'metallb' } },
    valuesFrom: [{}],
  });
  assert.deepEqual(blockers(await plan('--metallb', ...metalLb, indirect)), ['valuesFrom']);
  const argo = object('Application', {
    source: { chart: 'metallb', helm: { valuesObject: values } },
  });
  assert.deepEqual(blockers(await plan('--metallb', ...metalLb, argo)), ['helm']);
  assert.deepEqual(blockers(await plan('--metallb', ...metalLb)), []);
});

test('variables that kube-vip no longer reads do not block', () => {
  const names = ['vip_localpeer', 'vip_addpeerstolb', 'lb_backendport', 'lb_name', 'vip_packet'];
  const env = [
    { name: 'address', value: '10.1.0.1' },
    ...names.map((name) => ({ name, value: 'x' })),
  ];
  const read = (tag: string): Pick<ResourcePlan, 'remarks'> =>
    parseKubeVip(object('Pod', { containers: [{ image: `kube-vip:${tag}`, env }] }), 'pod.yaml');
  assert.deepEqual(
    read('v1.0.0').remarks.map(({ what }) => what),
    names,
  );
  assert.deepEqual(blockers(read('v1.0.0')), []);
  assert.deepEqual(blockers(read('v0.8.10')), ['vip_packet']);
});

test('findings also go to standard error', async () => {
  const { out, err } = await migrate('plan --resources --metallb', [
    object('IPAddressPool', { addresses: ['10.1.0.8/29'], novelty: 1 }),
    object('L2Advertisement', {}),
  ]);
  assert.match(out, /^# BLOCKING .* novelty /m);
  assert.match(err, /^BLOCKING .* novelty /m);
});

test('a Service in front of the API servers blocks', async () => {
  const found = async (spec: object, name = 'door'): Promise<string[]> => {
    const service = object('Service', { type: 'LoadBalancer', ...spec }, name);
    return blockers(await plan('--metallb', ...metalLb, service));
  };
  const ports = [{ port: 443, targetPort: 6443 }];
  assert.deepEqual(await found({ ports }), ['Service default/door']);
  assert.deepEqual(await found({ selector: { component: 'kube-apiserver' } }), [
    'Service default/door',
  ]);
  assert.deepEqual(await found({}, 'kubernetes'), ['Service default/kubernetes']);
  for (const other of [
    { selector: { app: 'a' } },
    { loadBalancerClass: 'x' },
    { type: 'NodePort' },
  ])
    assert.deepEqual(await found({ ports, ...other }), []);
});

const kubeVip = (env: object = {}): object =>
  object('HelmRelease', { chart: { spec: { chart: 'kube-vip' } }, values: { env } });

test("reads the pools from the values of kube-vip's cloud provider", async () => {
  const [chart, range] = ['kube-vip-cloud-provider', '10.1.0.20-10.1.0.29'];
  const data = { 'range-global': range };
  for (const sources of [
    [object('HelmRelease', { chart: { spec: { chart } }, values: { cm: { data } } })],
    [object('HelmChart', { chart, valuesContent: JSON.stringify({ cm: { data } }) })],
    [object('HelmChart', { chart, set: { 'cm.data.range-global': range } })],
    [{ [chart]: { cm: { data } } }],
    [
      object('HelmRelease', { chart: { spec: { chart } }, values: { configMapName: 'ranges' } }),
      { kind: 'ConfigMap', metadata: { name: 'ranges' }, data },
    ],
  ]) {
    const { resources } = await plan('--kube-vip', kubeVip(), ...sources);
    assert.deepEqual(resources[0]?.spec.addresses, [range]);
  }
  const { err } = await migrate('plan --resources --kube-vip', [kubeVip()]);
  assert.match(err, /add the cloud provider's ConfigMap/);
});

test('svc_namespace limits the pools', async () => {
  const data = { 'cidr-global': '10.1.0.0/28', 'cidr-a': '10.1.1.0/28', 'cidr-b': '10.1.2.0/28' };
  const configMap = { kind: 'ConfigMap', metadata: { name: 'kubevip' }, data };
  const { resources } = await plan('--kube-vip', kubeVip({ svc_namespace: 'a' }), configMap);
  assert.deepEqual(
    resources.map(({ metadata, spec }) => `${metadata.name} ${spec.namespaces}`),
    ['kube-vip-a a', 'kube-vip-global a'],
  );
});

test("kube-vip's own health check gives notes", () => {
  const args = ['--controlPlaneHealthCheckPeriodSeconds', '2'];
  const env = [
    { name: 'address', value: '10.1.0.1' },
    { name: 'control_plane_health_check_address', value: 'https://127.0.0.1:6443/readyz' },
  ];
  const pod = object('Pod', { containers: [{ image: 'kube-vip:v1.2.0', args, env }] });
  const found = parseKubeVip(pod, 'pod.yaml');
  assert.deepEqual([found.remarks.length, blockers(found)], [2, []]);
});

test("a workstation's subnets block no resources", async () => {
  const result = await plan(
    '--metallb',
    object('IPAddressPool', { addresses: ['10.1.0.8/29'] }),
    object('L2Advertisement', {}),
  );
  assert.deepEqual(blockers(result), []);
  assert.match(JSON.stringify(result.remarks), /if no subnet of the Nodes contains 10.1.0.8\/29/);
});

test("the Nodes' subnets have the usual size, unless this host knows better", () => {
  const cidrsFor = (...own: string[]): readonly string[] =>
    nodeSubnets(['10.1.2.3', 'fd00::3'], own).cidrs;
  assert.deepEqual(cidrsFor('192.168.0.5/24'), ['10.1.2.0/24', 'fd00::/64']);
  assert.deepEqual(cidrsFor('10.1.9.9/16', '10.5.0.3/24'), ['10.1.0.0/16', 'fd00::/64']);
  assert.ok(cidrsFor('10.1.2.3/24', '10.5.0.3/24').includes('10.5.0.0/24'));
});
