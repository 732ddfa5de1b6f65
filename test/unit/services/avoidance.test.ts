/** The endpoint map, and the rules that n1 derives from it while other nodes are dead. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import fc from 'fast-check';
import { atOnce } from '../../../src/base/slices.ts';
import { MAX_PLAN_ITEMS } from '../../../src/cluster/avoidance.ts';
import { encodeMap } from '../../../src/services/avoidance/map-codec.ts';
import { type LocalProxy, type Outcome, Planner } from '../../../src/services/avoidance/planner.ts';
import { parseProxySettings } from '../../../src/services/avoidance/proxy-settings.ts';
import { kubeadmProxy, kubeletOf, mapOf, pod, service, slice } from './endpoint-fixtures.ts';

function plan(map: Uint8Array | null, dead = [3], proxy: Partial<LocalProxy> = {}): Outcome {
  const input = {
    verdicts: dead.map((at) => ({ kubelet: kubeletOf(at), state: 'unreachable' as const })),
    self: kubeletOf(1),
    proxy: { kind: 'rules' as const, hasCilium: false, settings: kubeadmProxy, ...proxy },
    avoids: true,
  };
  return atOnce(new Planner().plan(input, map, 0, 0));
}

/** As `ADDRESS:PORT>ENDPOINT`. */
function dropped({ suspects }: Outcome): string[] {
  return suspects
    .flatMap(({ avoided }) => avoided)
    .map(({ address, port, endpoint }) => `${address}:${port}>${endpoint}`);
}

function steered(outcome: Outcome): string[] {
  return [...new Set(outcome.steered.map(({ address, port }) => `${address}:${port}`))];
}

const pods = slice('web', [pod(1), pod(2), pod(3)]);
const web = mapOf([service('web')], [pods]);
const written = { metadata: { namespace: 'a', labels: { 'kubernetes.io/service-name': 'own' } } };

test('each address of a Service avoids the dead endpoints of its own family', () => {
  const both = service('web', { clusterIPs: ['10.96.0.9', 'fd96::9'], externalIPs: ['10.9.9.9'] });
  const ingress = [{ ip: '10.0.0.200' }, { hostname: 'x' }, { ip: '10.0.0.201', ipMode: 'Proxy' }];
  both.status = { loadBalancer: { ingress } };
  const outcome = plan(mapOf([both], [pods, slice('web', [pod(3, { addresses: ['fd44:3::2'] })])]));
  assert.deepEqual(dropped(outcome), [
    '10.96.0.9:80>10.244.3.2',
    '10.9.9.9:80>10.244.3.2',
    '10.0.0.200:80>10.244.3.2',
  ]);
  assert.deepEqual(steered(outcome), ['10.96.0.9:80', '10.0.0.200:80']);
});

test('a Service is left alone unless it has a live endpoint for every client', () => {
  const admin = { ports: [{ name: 'admin', port: 8080 }] };
  const cases: readonly (readonly [string, object, readonly V1EndpointSlice[]])[] = [
    ['the last one', {}, [slice('web', [pod(3)])]],
    ['affinity', { sessionAffinity: 'ClientIP' }, [pods]],
    ['an unready other', {}, [slice('web', [pod(1, { conditions: { ready: false } }), pod(3)])]],
    ['another port', {}, [slice('web', [pod(1)], admin), slice('web', [pod(3)])]],
    ['a reused address', {}, [slice('web', [pod(3), pod(3, { nodeName: 'n1' })])]],
  ];
  for (const [why, spec, slices] of cases) {
    const outcome = plan(mapOf([service('web', spec)], slices));
    assert.deepEqual([dropped(outcome), steered(outcome)], [[], []], why);
  }
  assert.equal(dropped(plan(web, [2, 3])).length, 2);
});

test('the last endpoint of a zone is avoided only by steering', () => {
  const zone = (name: string): object => ({ hints: { forZones: [{ name }] } });
  const map = mapOf([service('web')], [slice('web', [pod(1, zone('a')), pod(3, zone('b'))])]);
  assert.deepEqual(steered(plan(map)), ['10.96.0.9:80']);
  assert.deepEqual(dropped(plan(map, [3], { settings: null })), []);
});

test('a pod that is the last endpoint of one Service is still avoided for another', () => {
  const services = [service('web'), service('primary', { clusterIPs: ['10.96.0.8'] })];
  const outcome = plan(mapOf(services, [pods, slice('primary', [pod(3)])]));
  assert.deepEqual(dropped(outcome), ['10.96.0.9:80>10.244.3.2']);
  assert.equal(outcome.suspects[0]?.keptServices, 1);
});

test('an API server is on the node that has its address', () => {
  const servers = ['10.0.0.1', '10.0.0.3'].map((address) => ({ addresses: [address] }));
  const map = mapOf([service('kubernetes')], [slice('kubernetes', servers)]);
  assert.deepEqual(dropped(plan(map)), ['10.96.0.9:80>10.0.0.3']);
});

test('what kube-proxy would do must be certain, or only the drop rule applies', () => {
  const labels = { 'service.kubernetes.io/service-proxy-name': 'other' };
  const endpoints = [1, 3].map((at) => ({ address: `10.244.${at}.2`, node: `n${at}` }));
  const route = { service: 'a/web', addresses: ['10.96.0.9'], protocol: 'tcp', port: 80 };
  const cases: Readonly<Record<string, Outcome>> = {
    'no settings': plan(web, [3], { settings: null }),
    'pods by interface': plan(web, [3], { settings: { ...kubeadmProxy, podNetworks: null } }),
    'another proxy': plan(mapOf([service('web', {}, { labels })], [pods])),
    'a map of 0.7.0': plan(encodeMap({ routes: [{ ...route, endpoints }], nodes: [] })),
  };
  for (const [why, outcome] of Object.entries(cases))
    assert.deepEqual([dropped(outcome), steered(outcome)], [['10.96.0.9:80>10.244.3.2'], []], why);
});

test('what the rules do not cover is named', () => {
  const external = mapOf([service('web', { externalIPs: ['10.9.9.9'] })], [pods]);
  const ipvs = { kind: 'ipvs', settings: { ...kubeadmProxy, isIpvs: true } } as const;
  const cases: readonly (readonly [Outcome, RegExp])[] = [
    [plan(external), /^$/],
    [plan(web, [3], ipvs), /^$/],
    [plan(external, [3], { kind: 'ipvs' }), /^$/], // Only the device of IPVS mode is left.
    [plan(external, [3], ipvs), /IPVS still chooses for 1 Service/],
    [plan(web, [3], { settings: null }), /port 10249/],
    [plan(web, [3], { hasCilium: true }), /Cilium/],
    [plan(web, [3], { kind: 'none' }), /kube-proxy has no/],
    [plan(null), /no current list/],
  ];
  for (const [{ suspects }, pattern] of cases) assert.match(suspects[0]?.problem ?? '?', pattern);
});

const traefik = { type: 'LoadBalancer', selector: { 'app.kubernetes.io/name': 'traefik' } };

test('an ingress is redirected only where any replica will do', () => {
  const client = pod(1, { addresses: ['10.244.1.9'] });
  const balancer = { ...traefik, clusterIPs: ['10.96.0.2'] };
  /** Later Services replace earlier ones of the same name. */
  const substitutes = (services: V1Service[], slices: V1EndpointSlice[]): string | undefined => {
    const map = mapOf(
      [service('web'), service('ingress', balancer), ...services],
      [slice('ingress', [client]), ...slices],
    );
    const rule = plan(map).steered.find(({ address }) => address === '10.244.3.2');
    if (rule) assert.partialDeepStrictEqual(rule, { sources: ['10.244.1.9'], port: 8080, mark: 0 });
    return rule?.targets.map(({ address }) => address).join();
  };
  const named = (name: string): V1EndpointSlice[] => [
    slice('web', [pod(2), pod(3, { targetRef: { name } })]),
  ];
  const other = service('other', { clusterIPs: ['10.96.0.8'] });
  const headless = service('other', { clusterIPs: ['None'] });
  assert.equal(substitutes([], [pods]), '10.244.1.2,10.244.2.2');
  assert.equal(substitutes([other], [pods, slice('other', [pod(2), pod(3)])]), '10.244.2.2');
  assert.equal(substitutes([headless], [pods, slice('other', [pod(1)])]), '10.244.2.2');
  assert.equal(substitutes([], named('web-5d78c9869d-24567')), '10.244.2.2');

  const exempt = { annotations: { 'holdfast/redirect-dead-pods': 'False ' } };
  const both = [pod(2), pod(3)];
  const refused: Readonly<Record<string, Parameters<typeof substitutes>>> = {
    'no LoadBalancer': [[service('ingress')], [pods]],
    'a headless Service': [[headless], [pods, slice('other', [pod(3)])]],
    'a StatefulSet': [[], named('web-2')],
    'a hostname': [[], [slice('web', [pod(2), pod(3, { hostname: 'db' })])]],
    'a sibling': [[], [pods, slice('web', [client])]],
    'no common substitute': [[other], [pods, slice('other', [pod(3), pod(4)])]],
    'a last endpoint': [[other], [pods, slice('other', [pod(3)])]],
    'another namespace': [[service('b/web')], [pods, slice('b/web', both)]],
    'a hand-written slice': [[service('own')], [pods, slice('own', both, written)]],
    'an exempt backend': [[service('web', {}, exempt)], [pods]],
    'an exempt ingress': [[service('ingress', balancer, exempt)], [pods]],
    'peer discovery': [[service('web', { publishNotReadyAddresses: true })], [pods]],
    'a reused address': [[other], [pods, slice('other', [pod(3, { nodeName: 'n2' })])]],
  };
  for (const [why, input] of Object.entries(refused))
    assert.equal(substitutes(...input), undefined, why);
});

test('an ingress has port 80 or 443 and no StatefulSet, or else the annotation', () => {
  const isRedirected = (type: string, port: number, name: string, value?: string): boolean => {
    const annotations = { 'holdfast/redirect-dead-pods': value };
    const front = service(
      'front',
      { ...traefik, type, ports: [{ name: 'http', port }] },
      { annotations },
    );
    const client = pod(1, { addresses: ['10.244.1.9'], targetRef: { name } });
    const map = mapOf([service('web'), front], [pods, slice('front', [client])]);
    return plan(map).steered.some(({ isRedirect }) => isRedirect);
  };
  for (const port of [80, 443]) assert.ok(isRedirected('LoadBalancer', port, 'traefik-x7k2p'));
  for (const [type, port, name] of [
    ['LoadBalancer', 9090, 'prometheus-x7k2p'],
    ['LoadBalancer', 80, 'prometheus-0'],
    ['NodePort', 80, 'traefik-x7k2p'],
  ] as const) {
    const results = [undefined, 'yes', ' True'].map((it) => isRedirected(type, port, name, it));
    assert.deepEqual(results, [false, false, true], name);
  }
});

test('of the pods behind port 80, only those of a recognized controller are redirected', () => {
  const isRedirected = (spec: object, metadata: object): boolean => {
    const front = service('front', { type: 'LoadBalancer', ...spec }, metadata);
    const client = slice('front', [pod(1, { addresses: ['10.244.1.9'] })]);
    return plan(mapOf([service('web'), front], [pods, client])).steered.some((it) => it.isRedirect);
  };
  const named = (names: string) => names.split(' ').map((it) => ({ 'app.kubernetes.io/name': it }));
  const controllers = [
    ...named('traefik rke2-traefik ingress-nginx nginx-ingress kubernetes-ingress contour kong'),
    ...named('traefik-internal ingress-nginx-dmz nginx-gateway-fabric'),
    { name: 'nginx-ingress-microk8s' },
    {
      app: 'router',
      'ingresscontroller.operator.openshift.io/owning-ingresscontroller': 'default',
    },
    { app: 'envoy' },
    { istio: 'ingressgateway' },
    { 'gateway.networking.k8s.io/gateway-name': 'shop' },
  ];
  const others = [
    ...named('prometheus prometheus-pushgateway traefik-prometheus vmagent'),
    { app: 'prometheus', 'app.kubernetes.io/part-of': 'ingress-nginx' },
    {},
  ];
  for (const labels of [...controllers, ...others]) {
    const results = [isRedirected({}, { labels }), isRedirected({ selector: labels }, {})];
    const expected = controllers.some((it) => it === labels);
    assert.deepEqual(results, [expected, expected], JSON.stringify(labels));
  }
  assert.ok(isRedirected({}, { annotations: { 'holdfast/redirect-dead-pods': 'true' } }));
});

test('a sibling is left out of the redirect of an ingress on its node', () => {
  const services = ['web', 'ingress'].map((name) => service(name, traefik));
  const map = mapOf(services, [pods, slice('ingress', [pod(1, { addresses: ['10.244.1.9'] })])]);
  const { sources, except } = plan(map).steered.at(-1) ?? {};
  assert.deepEqual([sources, except], [['10.244.1.2', '10.244.1.9'], ['10.244.1.2']]);
});

test('resets cover unready pods, but no reused address and none from a hand-written slice', () => {
  const own = slice('own', [pod(3, { addresses: ['10.244.1.7'] })], written);
  const reused = { addresses: ['10.244.3.9'] };
  const all = [pod(3, { conditions: { ready: false } }), pod(3, reused), pod(1, reused)];
  const { pods, hosts } = plan(mapOf([], [slice('x', all), own])).suspects[0]?.addresses ?? {};
  assert.deepEqual([pods, hosts], [['10.244.3.2'], ['10.0.0.3']]);
});

for (const [services, portCount, endpoints] of [
  [1, 4_096, 2],
  [1, 2_000, 1_000],
  [40, 500, 2],
  [6_000, 1, 4],
] as const) {
  test(`${services} Services with ${portCount} ports and ${endpoints} endpoints spare DNS`, () => {
    const some = <T>(length: number, make: (at: number) => T): T[] =>
      Array.from({ length }, (_, at) => make(at));
    const ports = some(portCount, (at) => ({ name: `p${at}`, port: at + 1 }));
    const ip = (net: number, at: number): string[] => [`10.${net}.${at >> 8}.${at & 255}`];
    const own = (of: number): ReturnType<typeof pod>[] =>
      some(endpoints, (at) => pod(2 + (at % 2), { addresses: ip(245, of * endpoints + at) }));
    const large = some(services, (at) => service(`t/s${at}`, { ports, clusterIPs: ip(97, at) }));
    const slices = some(services, (at) => slice(`t/s${at}`, own(at), { ports }));
    const outcome = plan(mapOf([...large, service('web')], [...slices, pods]));
    assert.ok(steered(outcome).includes('10.96.0.9:80'));
    assert.ok(outcome.steered.length + dropped(outcome).length <= MAX_PLAN_ITEMS);
    assert.match(outcome.suspects[0]?.problem ?? '', /the size limit leaves out \d+ Service/);
  });
}

test("kube-proxy's settings are read in each of their layouts", () => {
  const parse = (config: unknown): unknown =>
    parseProxySettings(JSON.stringify({ 'kubeproxy.config.k8s.io': config }), '10.0.0.1');
  const [cidr] = kubeadmProxy.podNetworks ?? [];
  assert.deepEqual(parse({ Mode: '', DetectLocal: { ClusterCIDRs: [cidr] } }), kubeadmProxy);
  assert.deepEqual(parse({ Mode: 'iptables', ClusterCIDR: `${cidr},` }), kubeadmProxy);
  const nftables = { masqueradeBit: 31, masqueradeAll: true };
  assert.deepEqual(
    parse({ mode: 'nftables', nftables, detectLocalMode: 'NodeCIDR', nodePortAddresses: [cidr] }),
    {
      mark: 2 ** 31,
      isIpvs: false,
      masqueradesAll: true,
      podNetworks: null,
      hasPrimaryNodePorts: false,
    },
  );
  for (const text of ['', '404 page not found', 'null', '{"kubeletconfig":{}}'])
    assert.equal(parseProxySettings(text, '10.0.0.1'), null);
  const neverThrows = fc.property(fc.jsonValue(), (it) => {
    parse({ mode: '', iptables: it, clusterCIDR: it, nodePortAddresses: it, linux: it });
  });
  fc.assert(neverThrows, { seed: 1 });
});

test("kube-proxy's settings are read in the layout of 1.36, with the keywords of 1.37", () => {
  const settingsWith = (...nodePortAddresses: string[]): unknown => {
    const config = {
      apiVersion: 'kubeproxy.config.k8s.io/v1alpha1',
      kind: 'KubeProxyConfiguration',
      mode: 'iptables',
      iptables: { masqueradeBit: 14, masqueradeAll: false },
      detectLocalMode: 'ClusterCIDR',
      detectLocal: { bridgeInterface: '', interfaceNamePrefix: '' },
      clusterCIDR: kubeadmProxy.podNetworks?.join(','),
      nodePortAddresses,
    };
    return parseProxySettings(JSON.stringify({ 'kubeproxy.config.k8s.io': config }), '10.0.0.1');
  };
  assert.deepEqual(settingsWith('all'), kubeadmProxy);
  assert.deepEqual(settingsWith('localhost', 'primary'), kubeadmProxy);
  assert.deepEqual(settingsWith('localhost'), { ...kubeadmProxy, hasPrimaryNodePorts: false });
});
