/** Each form and setting of kube-vip is translated, or reported with its line. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { OperatingError } from '../../../src/base/errors.ts';
import { adoptionOf } from '../../../src/migration/cli/kubernetes/adoption.ts';
import { documentsIn, resolved } from '../../../src/migration/cli/kubernetes/inspect.ts';
import { identityOf } from '../../../src/migration/cli/kubernetes/lease-lookup.ts';
import { belongsTo } from '../../../src/migration/cli/kubernetes/workloads.ts';
import { validPlan } from '../../../src/migration/cli/review.ts';
import { type Installation, type KubeVip, readKubeVip } from '../../../src/migration/kube-vip.ts';
import { Field } from '../../../src/migration/kubernetes/manifest.ts';
import type { Plan } from '../../../src/migration/plan.ts';

type Variables = Readonly<Record<string, string>>;
const vip = '192.0.2.9';
const [on, off] = ['true', 'false'];

/** `address` is on line 2, `cp_enable` on line 3, and further variables follow. */
function manifest(variables: Variables = {}, kind = 'Pod', args = ''): string {
  const env = Object.entries({ address: vip, cp_enable: on, ...variables }).map(
    ([name, value]) => `\n  ${JSON.stringify({ name, value })}`,
  );
  const pod = `{containers: [{image: kube-vip, args: [manager, ${args}], env: [${env}]}]}`;
  const spec = kind === 'Pod' ? pod : `{template: {spec: ${pod}}}`;
  return `{kind: ${kind}, metadata: {name: kv, namespace: lb}, spec: ${spec}}\n`;
}

const read = (text: string): KubeVip => readKubeVip(documentsIn(text, 'kv.yaml'), 'kv.yaml');
const planOf = (kubeVip: KubeVip): Plan => validPlan({ keepalived: null, haproxy: null, kubeVip });
const plan = (text: string): Plan => planOf(read(text));
const blocking = ({ remarks }: Pick<Plan, 'remarks'>): string[] =>
  remarks.filter((each) => each.blocking).map(({ line, what }) => `${line} ${what}`);
const installed = (text: string): Installation => read(text).installation as Installation;

const forms = {
  'several documents': `---\nkind: ServiceAccount\n---\n${manifest({}, 'DaemonSet')}---\n`,
  'a List': `kind: List\nitems:\n- ${manifest({}, 'DaemonSet')}`,
  'Helm values': `config: {address: ${vip}}\nenv: {cp_enable: true, svc_enable: "false"}\n`,
  flags: manifest({ address: '', cp_enable: '' }, 'Pod', `--controlplane, --address, ${vip}`),
  'generated defaults': manifest({ vip_cidr: '32', vip_ddns: off, bgp_as: '65000', lb_port: '1' }),
};
for (const [name, text] of Object.entries(forms)) {
  test(`kube-vip is read from ${name}`, () => assert.deepEqual(plan(text), plan(manifest())));
}

test('an empty, ambiguous or indirect kube-vip file is refused', () => {
  for (const text of ['', '# only\n---\n']) assert.throws(() => read(text), /kv.yaml is empty/);
  assert.throws(() => read(`${manifest()}---\n${manifest()}`), /line 5: a second kube-vip/);
  assert.throws(
    () => read(manifest().replace(`"value":"${vip}"`, 'valueFrom: {a: b}')),
    /line 2: address comes from valueFrom/,
  );
});

test('lb_port adds a frontend for the API servers', () => {
  const { frontends } = plan(manifest({ lb_enable: on, lb_port: '8443' })).spec;
  assert.deepEqual(
    frontends.map(({ port, backends }) => `${port}>${backends.members?.port}`),
    ['6443>6443', '8443>6443'],
  );
});

test('two addresses are two VIPs', () => {
  const { frontends } = plan(manifest({ address: `${vip},2001:db8::9` })).spec;
  assert.deepEqual(
    frontends.map((each) => each.vip),
    [vip, '2001:db8::9'],
  );
});

test('a DNS name is resolved, or refused with its line', async () => {
  const tool = read(manifest({ address: 'api.example.test' }));
  const [first] = planOf(await resolved(tool, async () => [vip])).spec.vips;
  assert.deepEqual([first?.address, first?.dnsName], [vip, 'api.example.test']);
  await assert.rejects(
    resolved(tool, () => Promise.reject(new Error('no answer'))),
    /line 2: .*no answer/,
  );
  await assert.rejects(
    resolved(tool, async () => [vip, '2001:db8::9']),
    /has 2 addresses/,
  );
});

test('unknown and unsupported settings block', () => {
  const text = manifest(
    { vip_wireguard: on, novelty: 'x', prometheus_server: ':2112' },
    'Pod',
    '--zebra',
  );
  assert.deepEqual(blocking(plan(text)), ['1 --zebra', '4 vip_wireguard', '5 novelty']);
});

test('the routing-table mode keeps its table and protocol', () => {
  const { vips, routes } = plan(manifest({ vip_routingtable: on, vip_leaderelection: on })).spec;
  assert.deepEqual(
    [vips[0]?.announce, vips[0]?.ecmp, routes],
    ['route', undefined, { table: 198, protocol: 248 }],
  );
});

test('BGP peers are translated without their passwords', () => {
  const peers = '192.0.2.1:65001:hunter2:true,[2001:db8::1]:4200000000:::1790::true;100;200;4';
  const found = plan(manifest({ bgp_enable: on, bgp_peers: peers, bgp_as: '64512' }));
  const common = { localAs: 64_512, holdTimeMs: 30_000, hosts: [] };
  assert.deepEqual(found.spec.bgp?.peers, [
    {
      ...common,
      address: '192.0.2.1',
      port: 179,
      peerAs: 65_001,
      multihop: true,
      passwordFile: '/etc/holdfast/bgp-192.0.2.1.password',
    },
    {
      ...common,
      address: '2001:db8::1',
      port: 1790,
      peerAs: 4_200_000_000,
      multihop: false,
      bfd: { intervalMs: 200, multiplier: 4 },
    },
  ]);
  assert.equal(found.spec.vips[0]?.ecmp, true);
  assert.deepEqual(blocking(found), ['4 bgp_enable', '5 bgp_peers']);
  assert.doesNotMatch(JSON.stringify(found), /hunter2/);
});

const servicesOnly = `${manifest({ cp_enable: off, svc_enable: on, enable_upnp: on })}---
kind: ConfigMap
metadata: {name: kubevip}
data:
  range-shop: 192.0.2.10-192.0.2.19,192.0.2.217-192.0.2.218
  cidr-global: 192.0.2.220/29
  interface-shop: eth1
  cidr-home: 0.0.0.0/32
`;

test('a kube-vip for Services has pools, and no VIP or frontend', () => {
  const found = plan(servicesOnly);
  assert.deepEqual(
    [found.spec.vips, found.spec.frontends, blocking(found)],
    [[], [], ['10 range-shop']],
  );
  const common = { autoAssign: true, upnp: true, interface: 'route:auto', onQuorumLoss: 'keep' };
  assert.deepEqual(found.spec.pools, [
    { ...common, name: 'kube-vip-global', addresses: ['192.0.2.216/29'], namespaces: [] },
    {
      ...common,
      name: 'kube-vip-shop',
      addresses: ['192.0.2.10-192.0.2.19'],
      namespaces: ['shop'],
      interface: 'eth1',
    },
    { ...common, name: 'kube-vip-home', addresses: [], namespaces: ['home'], dhcp: true },
  ]);
});

test('each Service keeps its address, or is reported', () => {
  const service = (name: string, ip: string, annotations = {}): Field => {
    const metadata = { name, uid: name, namespace: 'web', annotations };
    return new Field(
      { metadata, spec: { type: 'LoadBalancer' }, status: { loadBalancer: { ingress: [{ ip }] } } },
      name,
    );
  };
  const many = Array.from({ length: 1_000 }, (_, at) =>
    service(`s${at}`, `10.9.${at >> 7}.${at % 128}`),
  );
  const odd = [
    service('on-vip', vip),
    service('of-shop', '192.0.2.10'),
    service('out', '192.0.2.217', { 'kube-vip.io/egress': on }),
  ];
  const { services } = read(servicesOnly);
  assert.ok(services);
  const adoption = adoptionOf(services, [...many, ...odd], new Set([vip]));
  assert.equal(adoption.kept.length, 1_001);
  assert.deepEqual(blocking(adoption), [
    '1 Service web/on-vip',
    '1 Service web/of-shop',
    '1 Service web/out',
  ]);
});

test('the egress of a Local Service blocks nothing, unless it is limited to some ports', () => {
  const { services } = read(servicesOnly);
  assert.ok(services);
  const findings = (more: object): unknown => {
    const annotations = { 'kube-vip.io/egress': on, 'kube-vip.io/egress-internal': on, ...more };
    const metadata = { name: 'out', uid: 'out', namespace: 'web', annotations };
    const spec = { type: 'LoadBalancer', externalTrafficPolicy: 'Local' };
    const status = { loadBalancer: { ingress: [{ ip: '192.0.2.217' }] } };
    const service = new Field({ metadata, spec, status }, 'out');
    return blocking(adoptionOf(services, [service], new Set()));
  };
  assert.deepEqual(findings({}), []);
  const ports = 'kube-vip.io/egress-destination-ports';
  assert.deepEqual(findings({ [ports]: 'udp:5060' }), [`1 ${ports}`]);
});

test('annotations that Holdfast reads block nothing, and an ignored Service gets no pool', () => {
  const service = (name: string, ip: string, annotations: object): Field => {
    const status = { loadBalancer: { ingress: [{ ip }] } };
    const metadata = { name, uid: name, namespace: 'web', annotations };
    return new Field({ metadata, spec: { type: 'LoadBalancer' }, status }, name);
  };
  const objects = [
    service('ignored', '10.9.0.1', { 'kube-vip.io/ignore': on }),
    service('named', '10.9.0.2', { 'kube-vip.io/loadbalancerHostname': 'shop' }),
  ];
  const { services } = read(servicesOnly);
  assert.ok(services);
  const adoption = adoptionOf(services, objects, new Set());
  assert.deepEqual([adoption.kept.map(({ name }) => name), blocking(adoption)], [['named'], []]);
  assert.doesNotMatch(JSON.stringify(adoption.pools), /10\.9\.0\.1/);

  const { defaults: _defaults, ...asOfMetalLb } = services;
  const fromMetalLb = adoptionOf({ ...asOfMetalLb, pools: adoption.pools }, objects, new Set());
  assert.deepEqual(blocking(fromMetalLb), ['1 Service web/ignored']);
});

test("a Service's own interface gets a pool, unless the address is in one without it", () => {
  const service = (name: string, ip: string, link?: string): Field => {
    const annotations = link === undefined ? {} : { 'kube-vip.io/serviceInterface': link };
    const metadata = { name, uid: name, namespace: 'web', annotations };
    const status = { loadBalancer: { ingress: [{ ip }] } };
    return new Field({ metadata, spec: { type: 'LoadBalancer' }, status }, name);
  };
  const { services } = read(servicesOnly);
  assert.ok(services?.defaults);
  const defaults = { ...services.defaults, interface: 'eth0' };
  const range = { ...defaults, name: 'range', addresses: ['10.8.0.0/28'], namespaces: [] };
  const adoption = adoptionOf(
    { ...services, defaults, pools: [{ ...range, autoAssign: true }] },
    [
      service('plain', '10.9.0.1'),
      service('dmz', '10.9.0.2', 'eth1'),
      service('same', '10.8.0.1', 'eth0'),
      service('other', '10.8.0.2', 'eth1'),
    ],
    new Set(),
  );
  assert.deepEqual(
    adoption.pools.slice(1).map((it) => `${it.name} ${it.addresses} ${it.interface}`),
    ['kube-vip.static-1 10.9.0.1 eth0', 'kube-vip.static-2 10.9.0.2 eth1'],
  );
  assert.deepEqual(blocking(adoption), ['1 Service web/other']);
});

test('the namespace and identity of the Lease follow kube-vip', () => {
  const lease = (variables: Variables, kind: string): unknown =>
    read(manifest({ cp_namespace: 'cp', ...variables }, kind)).lease;
  assert.deepEqual(lease({ vip_leasename: 'a/b' }, 'DaemonSet'), { namespace: 'a', name: 'b' });
  assert.deepEqual(lease({}, 'DaemonSet'), { namespace: 'lb', name: 'plndr-cp-lock' });
  assert.deepEqual(lease({}, 'Pod'), { namespace: 'cp', name: 'plndr-cp-lock' });
  assert.equal(identityOf(installed(manifest({ vip_nodename: 'CP-1' })), 'other'), 'cp-1');
});

test('only the installation that the file describes is stopped', () => {
  const matches = (variables: Variables): boolean =>
    belongsTo(installed(forms['Helm values']), installed(manifest(variables, 'DaemonSet')).object);
  assert.equal(matches({}), true);
  assert.equal(matches({ cp_enable: off, svc_enable: on }), false);
  assert.throws(() => matches({ svc_enable: on }), /and the Services of class/);
});

test('any variables give a valid plan or a refusal', () => {
  const names = 'address port lb_enable lb_port bgp_enable bgp_peers svc_enable vip_routingtable';
  const values = fc.oneof(fc.constantFrom(on, off, vip, `${vip}:1`, '0', '[::'), fc.string());
  const property = fc.property(
    fc.dictionary(fc.constantFrom(...names.split(' ')), values, { maxKeys: 3 }),
    (variables) => {
      try {
        plan(manifest(variables));
      } catch (error) {
        if (!(error instanceof OperatingError)) throw error;
      }
    },
  );
  fc.assert(property, { seed: 1, numRuns: 200 });
});

test('a selector that keeps the pods off some members is reported', () => {
  const placed = (fields: string, variables: Variables = { svc_enable: on }): Plan =>
    plan(manifest(variables, 'DaemonSet').replace('{containers', `{${fields}, containers`));
  const terms = (key: string): string =>
    `{nodeSelectorTerms: [{matchExpressions: [{key: ${key}, operator: Exists}]}]}`;
  const affinity = (key: string): string =>
    `affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: ${terms(key)}}}`;
  assert.deepEqual(blocking(placed('nodeSelector: {rack: a}')), ['1 nodeSelector']);
  assert.deepEqual(blocking(placed(affinity('rack'))), ['1 nodeAffinity']);
  assert.deepEqual(blocking(placed(affinity('node-role.kubernetes.io/control-plane'))), []);
  assert.partialDeepStrictEqual(placed('nodeSelector: {rack: a}', {}).remarks, [
    { what: 'nodeSelector', blocking: false },
  ]);
  assert.deepEqual(blocking(plan('env: {svc_enable: true}\nnodeSelector: {rack: a}')), [
    '2 nodeSelector',
  ]);
});

test('a placeholder is refused with its line', () => {
  for (const value of [`\${NIC}`, '$NIC', '$(NIC)', '{{ nic }}', '<nic>'])
    assert.throws(
      () => read(manifest({ vip_interface: value })),
      /line 4: vip_interface contains a placeholder/,
    );
  assert.throws(
    () => read(servicesOnly.replace('eth1', '$NIC')),
    /line 12: interface-shop contains/,
  );
  assert.equal(
    plan(manifest({ bgp_enable: on, bgp_peers: '192.0.2.1:1:a$b' })).spec.bgp?.peers.length,
    1,
  );
});

test('a variable that kube-vip does not read is only a note', () => {
  const found = plan(manifest({ enableLoadBalancer: on, VIP_INTERFACE: 'eth7' }));
  assert.deepEqual(
    [found.spec, blocking(found), found.remarks.length],
    [plan(manifest()).spec, [], 2],
  );
});

test('enableUPNP counts in the versions of kube-vip that read it', () => {
  const outcome = (tag: string): readonly unknown[] => {
    const text = servicesOnly
      .replace('enable_upnp', 'enableUPNP')
      .replace('image: kube-vip', `image: "kube-vip${tag}"`);
    const { spec, remarks } = plan(text);
    const found = remarks.filter(({ what }) => what === 'enableUPNP');
    return [spec.pools?.[0]?.upnp, ...found.map((it) => (it.blocking ? 'blocks' : it.why))];
  };
  for (const tag of [':v0.8.4', ':v0.8.10', ':v0.9.2']) assert.deepEqual(outcome(tag), [true], tag);
  // These may forward the ports of Services without an annotation.
  for (const tag of [':v0.6.4', ':v0.8.3', ':latest', ''])
    assert.deepEqual(outcome(tag), [true, 'blocks'], tag);
  assert.deepEqual(outcome(':v1.0.0'), [undefined, 'unused: kube-vip does not read this variable']);
});

test('an enableUPNP that is neither true nor false is off, as in kube-vip', () => {
  const text = servicesOnly.replace('enable_upnp', 'enableUPNP');
  const { spec } = plan(text.replace(/(?<=enableUPNP.*?)true/s, 'enabled'));
  assert.deepEqual(
    spec.pools?.map(({ upnp }) => upnp),
    plan(text).spec.pools?.map(() => undefined),
  );
});

test('a repeated peer counts once, unless its settings differ', () => {
  const twice = (as: string): Plan =>
    plan(
      manifest({
        bgp_enable: on,
        bgp_peers: '192.0.2.1:7',
        bgp_peeraddress: '192.0.2.1',
        bgp_peeras: as,
      }),
    );
  assert.equal(twice('7').spec.bgp?.peers.length, 1);
  assert.throws(() => twice('8'), /line 6: the peer 192.0.2.1 is defined twice/);
});

test('Helm values in other objects block', () => {
  const release =
    'kind: HelmRelease\nspec:\n  chart: {spec: {chart: kube-vip}}\n  valuesFrom: [{name: a}]\n';
  assert.deepEqual(blocking(plan(release)), ['4 valuesFrom']);
  assert.deepEqual(blocking(plan(`${release}  values: {env: {vip_arp: true}}`)), ['4 valuesFrom']);
});

test('a HelmChart is read with its overrides', () => {
  const chart = `kind: HelmChart
metadata: {name: kv, namespace: kube-system}
spec:
  chart: kube-vip
  targetNamespace: lb
  set: {env.cp_enable: "true"}
  valuesSecrets: [{name: a}]
  valuesContent: |
    config: {address: 192.0.2.1}
    env:
      cp_enable: no
      svc_enable: off
      vip_wireguard: yes
---
kind: HelmChartConfig
metadata: {name: kv}
spec: {valuesContent: "config: {address: ${vip}}"}
---
kind: HelmChart
spec: {chart: other, valuesContent: "["}
`;
  assert.deepEqual(plan(chart).spec, plan(manifest()).spec);
  assert.deepEqual(blocking(plan(chart)), ['7 valuesSecrets', '13 vip_wireguard']);
  assert.equal(read(chart).lease?.namespace, 'lb');
  assert.throws(
    () => read(chart.replace('svc_enable: off', 'cp_enable: 1')),
    /line 12: valuesContent is not valid YAML/,
  );
});

test('the values of the charts up to 0.4.0 are read with the defaults of those charts', () => {
  const values = (more = ''): string => `config: {vip_interface: eth1, vip_address: ${vip}${more}}`;
  for (const text of [values(), `kube-vip: {${values()}}`]) {
    assert.deepEqual(plan(text).spec.vips, []);
    assert.equal(read(text).services?.defaults.interface, 'eth1');
  }
  const { frontends } = plan(values(', cp_enable: "true", port: "8443"')).spec;
  assert.deepEqual(
    frontends.map((it) => `${it.vip}:${it.port}`),
    [`${vip}:8443`],
  );
});
