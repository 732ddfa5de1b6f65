/** MetalLB's resources are translated, or reported with their line. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatSelectors } from '../../../src/cluster/spec/label-selector.ts';
import { documentsIn } from '../../../src/migration/cli/kubernetes/inspect.ts';
import { resourcePlanOf } from '../../../src/migration/cli/kubernetes/resources.ts';
import { validPlan } from '../../../src/migration/cli/review.ts';
import { readMetalLb } from '../../../src/migration/kubernetes/metallb.ts';
import type { Plan } from '../../../src/migration/plan.ts';
import { parsePeer, parsePool } from '../../../src/services/resources/parse.ts';

type Resource = readonly [kind: string, name: string, spec: object];

/** Each resource is on one line, and has its name as the label `id`. */
function plan(...resources: readonly Resource[]): Plan {
  const lines = resources.map(([kind, name, spec]) => {
    const metadata = { name, labels: { id: name } };
    return `--- ${JSON.stringify({ apiVersion: 'metallb.io/v1beta1', kind, metadata, spec })}\n`;
  });
  return planOf(lines.join(''));
}

function planOf(text: string): Plan {
  const metalLb = readMetalLb(documentsIn(text, 'm.yaml'), 'm.yaml');
  return validPlan({ keepalived: null, haproxy: null, kubeVip: null, metalLb });
}

const addresses = ['192.0.2.16/28'];
const pool: Resource = ['IPAddressPool', 'a', { addresses }];
const session = { myASN: 64_512, peerASN: 64_513, peerAddress: '192.0.2.1' };
const rack = (name: string): object => ({ matchLabels: { rack: name } });
const blocking = ({ remarks }: Plan): string[] =>
  remarks.filter((each) => each.blocking).map(({ line, what }) => `${line} ${what}`);

test('an L2Advertisement selects pools and their interface', () => {
  const found = plan(
    pool,
    [
      'IPAddressPool',
      'b',
      {
        addresses: ['192.0.2.40 - 192.0.2.50'],
        autoAssign: false,
        serviceAllocation: { namespaces: ['shop'] },
      },
    ],
    [
      'L2Advertisement',
      'l2',
      { ipAddressPoolSelectors: [{ matchLabels: { id: 'b' } }], interfaces: ['eth1'] },
    ],
  );
  assert.deepEqual(found.spec.pools, [
    {
      name: 'b',
      addresses: ['192.0.2.40-192.0.2.50'],
      namespaces: ['shop'],
      interface: 'eth1',
      onQuorumLoss: 'keep',
      autoAssign: false,
    },
    {
      name: 'a',
      addresses,
      namespaces: [],
      interface: 'none',
      onQuorumLoss: 'keep',
      autoAssign: true,
    },
  ]);
  assert.deepEqual([blocking(found), found.remarks[0]?.what], [[], 'IPAddressPool a']);
  assert.equal(plan(pool, ['L2Advertisement', 'l2', {}]).spec.pools?.[0]?.interface, 'route:auto');
});

test('the interfaces of all L2Advertisements carry over', () => {
  const on = (...interfaces: string[]): Resource => ['L2Advertisement', 'l2', { interfaces }];
  const found = plan(pool, on('eth1', 'eth2'), on('eth2', 'bond0'));
  assert.deepEqual(
    [found.spec.pools?.[0]?.interfaces, found.remarks],
    [['eth1', 'eth2', 'bond0'], []],
  );
});

test('BGP peers, BFD and communities are translated', () => {
  const nodeSelectors = [{ matchLabels: { 'kubernetes.io/hostname': 'n1' } }];
  const found = plan(
    pool,
    [
      'BGPPeer',
      'tor',
      { ...session, nodeSelectors, holdTime: '2m3s', bfdProfile: 'fast', routerID: '192.0.2.2' },
    ],
    ['BFDProfile', 'fast', { receiveInterval: 50, transmitInterval: 80 }],
    ['Community', 'names', { communities: [{ name: 'lab', value: '1:2' }] }],
    [
      'BGPAdvertisement',
      'all',
      { communities: ['lab', 'large:1:2:3'], localPref: 7, aggregationLength: 32 },
    ],
  );
  const announcement = {
    announce: 'bgp',
    ecmp: true,
    communities: ['1:2', '1:2:3'],
    localPreference: 7,
  };
  assert.partialDeepStrictEqual(found.spec.pools, [announcement]);
  const peer = {
    localAs: 64_512,
    peerAs: 64_513,
    hosts: ['n1'],
    holdTimeMs: 123_000,
    routerId: '192.0.2.2',
  };
  assert.partialDeepStrictEqual(found.spec.bgp?.peers, [
    { ...peer, bfd: { intervalMs: 80, multiplier: 3 } },
  ]);
  assert.deepEqual(blocking(found), []);
});

test('unnumbered peers and disableMP are translated', () => {
  const found = plan(
    pool,
    ['BGPPeer', 'a', { myASN: 1, peerASN: 2, interface: 'eth1', dualStackAddressFamily: true }],
    ['BGPPeer', 'b', { ...session, disableMP: true }],
    ['BGPAdvertisement', 'all', { peers: ['a'] }],
  );
  const peers = found.spec.bgp?.peers.map(({ address, families }) => [address, families]);
  assert.deepEqual(peers, [
    ['interface:eth1', undefined],
    ['192.0.2.1', ['ipv4']],
  ]);
  assert.deepEqual([found.spec.pools?.[0]?.peers, blocking(found)], [['interface:eth1'], []]);
});

test("a peer keeps its node selectors, unless it has one host's settings", () => {
  const nodeSelectors = [{ matchExpressions: [{ key: 'id', operator: 'NotIn', values: ['n1'] }] }];
  const peerOf = (fields: object): unknown => {
    const peer: Resource = ['BGPPeer', 'tor', { ...session, nodeSelectors, ...fields }];
    const [found] = plan(pool, peer, ['Node', 'n1', {}], ['Node', 'n2', {}]).spec.bgp?.peers ?? [];
    return found && [found.hosts, found.nodeSelectors];
  };
  assert.deepEqual(peerOf({}), [[], nodeSelectors]);
  assert.deepEqual(peerOf({ sourceAddress: '192.0.2.7' }), [['n2'], undefined]);
  assert.equal(peerOf({ vrf: 'red' }), undefined);
});

test('aggregation and one family carry over', () => {
  const found = plan(
    ['IPAddressPool', 'a', { addresses: ['192.0.2.0/25', '2001:db8::/112'] }],
    ['BGPPeer', 'tor', session],
    ['BGPAdvertisement', 'hosts', { communities: ['65535:65282'] }],
    ['BGPAdvertisement', 'wide', { aggregationLength: 26, aggregationLengthV6: 120 }],
  );
  const [{ aggregationLength, aggregationLengthV6, communities } = {}] = found.spec.pools ?? [];
  assert.deepEqual([aggregationLength, aggregationLengthV6, communities], [26, 120, undefined]);
  assert.deepEqual(blocking(found), ['3 BGPAdvertisement hosts']);
  assert.deepEqual(found.spec.bgp?.peers[0]?.families, ['ipv4']);
  assert.match(found.remarks[0]?.why ?? '', /no peer gets its IPv6 routes/);
});

test('an advertisement for some Services announces no others', () => {
  const some = { serviceSelectors: [rack('a')] };
  const serviceAllocation = { serviceSelectors: [rack('b'), { matchLabels: { tier: 'web' } }] };
  const narrowed = plan(
    ['IPAddressPool', 'a', { addresses, serviceAllocation }],
    ['L2Advertisement', 'l2', some],
  );
  assert.deepEqual(blocking(narrowed), ['2 serviceSelectors']);
  const selectors = narrowed.spec.pools?.[0]?.serviceSelectors ?? [];
  assert.equal(formatSelectors(selectors), 'rack=b,rack in (a) or rack=a,tier=web');

  const peer: Resource = ['BGPPeer', 'tor', session];
  const mixed = plan(pool, peer, ['BGPAdvertisement', 'some', some], ['L2Advertisement', 'l2', {}]);
  assert.deepEqual(
    [mixed.spec.pools?.[0]?.announce, blocking(mixed)],
    [undefined, ['3 BGPAdvertisement some']],
  );
  const exported: Resource = ['BGPAdvertisement', 'some', { ...some, communities: ['1:2'] }];
  const tagged = plan(pool, peer, exported, ['BGPAdvertisement', 'all', {}]);
  assert.deepEqual(
    [tagged.spec.pools?.[0]?.communities, blocking(tagged)],
    [undefined, ['3 BGPAdvertisement some']],
  );
});

test("advertisements for each rack's peer are merged", () => {
  const racks = ['a', 'b'].flatMap((name, at): Resource[] => {
    const nodeSelectors = [rack(name)];
    return [
      ['BGPPeer', name, { ...session, peerAddress: `192.0.2.${at + 1}`, nodeSelectors }],
      ['BGPAdvertisement', name, { nodeSelectors, peers: [name] }],
    ];
  });
  const found = plan(pool, ...racks);
  assert.deepEqual(
    [found.spec.pools?.[0]?.nodeSelectors, blocking(found)],
    [[rack('a'), rack('b')], []],
  );
});

test('what has no equivalent blocks, and passwords stay secret', () => {
  const found = plan(
    ['IPAddressPool', 'a', { addresses, serviceAllocation: { novelty: 1 } }],
    ['BGPPeer', 'tor', { ...session, localASN: 7, password: 'hunter2' }],
    ['BGPAdvertisement', 'all', { aggregationLength: 24 }],
    ['AddressPool', 'old', { addresses }],
  );
  assert.equal(
    blocking(found).join(),
    '1 novelty,2 localASN,2 password,3 aggregationLength,4 AddressPool',
  );
  assert.doesNotMatch(JSON.stringify(found), /hunter2/);
});

test('a file without pools, or with too many, is refused', () => {
  assert.throws(() => plan(['ConfigMap', 'config', {}]), /contains no IPAddressPool/);
  assert.throws(() => plan(...Array.from({ length: 65 }, () => pool)), /line 65: .* at most 64/);
});

const l2: Resource = ['L2Advertisement', 'all', {}];
const names = ({ spec }: Plan): string => (spec.pools ?? []).map(({ name }) => name).join();

test('booleans are read as kubectl reads them', () => {
  const switches = (word: string): unknown => {
    const { pools, bgp } = planOf(`
--- {kind: IPAddressPool, metadata: {name: a}, spec: {addresses: [192.0.2.9], autoAssign: ${word}}}
--- {kind: BGPPeer, spec: {myASN: 1, peerASN: 2, peerAddress: 192.0.2.1, ebgpMultiHop: ${word}}}
--- {kind: BGPAdvertisement}`).spec;
    return [pools?.[0]?.autoAssign, bgp?.peers[0]?.multihop];
  };
  for (const word of ['no', 'Off', 'n']) assert.deepEqual(switches(word), [false, false]);
  assert.deepEqual(switches('yes'), [true, true]);
  assert.throws(() => switches('"false"'), /line 3: ebgpMultiHop must be true or false/);
});

test("only MetalLB's own namespace counts", () => {
  const poolIn = (namespace: string, name: string, address: string): string => {
    const [metadata, spec] = [{ name, namespace }, { addresses: [address] }];
    return `--- ${JSON.stringify({ kind: 'IPAddressPool', metadata, spec })}\n`;
  };
  const pools = poolIn('lb', 'a', '192.0.2.1') + poolIn('metallb-system', 'b', '192.0.2.2');
  const objects = `${pools}--- {kind: L2Advertisement}\n`;
  const spec = '{template: {spec: {containers: [{image: metallb/speaker}]}}}';
  const speaker = (namespace: string): string =>
    `--- {kind: DaemonSet, metadata: {namespace: ${namespace}}, spec: ${spec}}`;
  const [guessed, known] = [planOf(objects), planOf(objects + speaker('lb'))];
  assert.deepEqual([names(guessed), blocking(guessed)], ['b', ['1 IPAddressPool a']]);
  assert.deepEqual([names(known), blocking(known), known.remarks[0]?.line], ['a', [], 2]);
  assert.throws(() => planOf(objects + speaker('third')), /only its own namespace, third/);
});

test('pools are in the order in which MetalLB tries them', () => {
  const allocations = {
    open: {},
    last: { namespaces: ['a'] },
    second: { priority: 30 },
    first: { priority: 4 },
  };
  const pools = Object.entries(allocations).map(
    ([name, serviceAllocation], at): Resource => [
      'IPAddressPool',
      name,
      { addresses: [`192.0.2.${at + 1}`], serviceAllocation },
    ],
  );
  assert.equal(names(plan(...pools, l2)), 'first,second,last,open');
});

test('advertisements for single peers block only if the peers get different routes', () => {
  const split = (second: object): string[] =>
    blocking(
      plan(
        pool,
        ['BGPPeer', 'east', session],
        ['BGPPeer', 'west', { ...session, peerAddress: '192.0.2.2' }],
        ['BGPAdvertisement', 'east', { peers: ['east'], communities: ['1:2'] }],
        ['BGPAdvertisement', 'west', { peers: ['west'], communities: ['1:2'], ...second }],
      ),
    );
  assert.deepEqual(split({}), []);
  assert.deepEqual(split({ communities: ['1:3'] }), ['4 peers', '5 peers']);
  assert.deepEqual(split({ localPref: 9 }), ['4 peers', '5 peers']);
  assert.deepEqual(split({ ipAddressPools: ['other'] }), []);
  assert.deepEqual(split({ nodeSelectors: [rack('a')] }), ['5 BGPAdvertisement west']);
});

test('selectors and priority are translated', () => {
  const serviceAllocation = {
    priority: 5,
    namespaces: ['shop'],
    namespaceSelectors: [{ matchExpressions: [{ key: 'team', operator: 'Exists' }] }],
    serviceSelectors: [rack('s')],
  };
  const on = (...nodeSelectors: object[]): Resource => ['L2Advertisement', 'l2', { nodeSelectors }];
  const found = plan(
    ['IPAddressPool', 'a', { addresses, serviceAllocation }],
    on(rack('a')),
    on(rack('b')),
  );
  assert.partialDeepStrictEqual(found.spec.pools, [
    { ...serviceAllocation, autoAssign: true, nodeSelectors: [rack('a'), rack('b')] },
  ]);
  assert.deepEqual(blocking(found), []);
  for (const all of [on(), on({})])
    assert.equal(plan(pool, on(rack('a')), all).spec.pools?.[0]?.nodeSelectors, undefined);
  assert.throws(() => plan(pool, on({ rack: 'a' })), /line 2: a label selector has no rack/);
});

test('a pool can have both kinds of advertisement, and some of the peers', () => {
  const both = (nodeSelectors: object[]): Plan =>
    plan(
      pool,
      ['BGPPeer', 'east', session],
      ['BGPPeer', 'west', { ...session, peerAddress: '192.0.2.2' }],
      ['BGPAdvertisement', 'west', { peers: ['west'], nodeSelectors: [rack('a')] }],
      ['L2Advertisement', 'l2', { nodeSelectors }],
    );
  const found = both([rack('a')]);
  assert.partialDeepStrictEqual(found.spec.pools, [{ announce: 'bgp', ecmp: true, arp: true }]);
  assert.deepEqual([found.spec.pools?.[0]?.peers, blocking(found)], [['192.0.2.2'], []]);
  const apart = both([rack('b')]);
  assert.deepEqual(blocking(apart), ['4 BGPAdvertisement west']);
  const [{ announce, nodeSelectors } = {}] = apart.spec.pools ?? [];
  assert.deepEqual([announce, nodeSelectors], [undefined, [rack('b')]]);
});

test('resources refer to password Secrets instead of files', () => {
  const peer = (name: string, at: number, password: string): string =>
    `--- {kind: BGPPeer, metadata: {name: ${name}, namespace: lb},
      spec: {myASN: 1, peerASN: 2, peerAddress: 192.0.2.${at}, ${password}}}\n`;
  const peers = peer('a', 1, 'passwordSecret: {name: md5}') + peer('b', 2, 'password: hunter2');
  const text = `${peers}--- {kind: BGPAdvertisement}
--- {kind: IPAddressPool, metadata: {name: p}, spec: {addresses: [${addresses}]}}`;
  const { passwords } = readMetalLb(documentsIn(text, 'm.yaml'), 'm.yaml');
  const found = resourcePlanOf(planOf(text), passwords);
  assert.deepEqual(
    found.resources.map(({ kind, metadata, spec }) => [kind, metadata.name, spec.passwordSecret]),
    [
      ['BGPPeer', 'a', { namespace: 'lb', name: 'md5' }],
      ['BGPPeer', 'b', { namespace: 'kube-system', name: 'bgp-b' }],
      ['AddressPool', 'p', undefined],
    ],
  );
  assert.deepEqual(
    found.remarks.filter(({ what }) => what !== 'holdTime').map((each) => each.blocking),
    [false, true],
  );
  const { bgp } = planOf(text).spec;
  for (const { kind, metadata, spec } of found.resources) {
    const source = { ...metadata, spec };
    const parsed = kind === 'BGPPeer' ? parsePeer(source) : parsePool(source, bgp?.peers ?? []);
    assert.ok('value' in parsed, JSON.stringify(parsed));
  }
  assert.doesNotMatch(JSON.stringify(found), /hunter2|\.password|passwordFile/);
});

test('graceful restart is translated, and a long hold time without BFD is noted', () => {
  const withPeer = (fields: object): Plan =>
    plan(
      pool,
      ['BGPPeer', 'a', { ...session, ...fields }],
      ['BGPAdvertisement', 'a', {}],
      ['BFDProfile', 'a', {}],
    );
  const found = withPeer({ enableGracefulRestart: true });
  assert.deepEqual([blocking(found), found.spec.bgp?.peers[0]?.gracefulRestart], [[], true]);
  assert.match(JSON.stringify(found.remarks), /dead node for up to 90 s/);
  for (const fields of [{ holdTime: '9s' }, { bfdProfile: 'a' }])
    assert.doesNotMatch(JSON.stringify(withPeer(fields)), /dead node|gracefulRestart/);
});

test('a repeated BGPPeer counts once, unless its settings differ', () => {
  const twice = (second: object): Plan =>
    plan(pool, ['BGPPeer', 'a', session], ['BGPPeer', 'b', second]);
  assert.equal(twice(session).spec.bgp?.peers.length, 1);
  assert.throws(
    () => twice({ ...session, myASN: 1 }),
    /line 3: the peer 192.0.2.1 is defined twice/,
  );
});

test('too many ranges are joined, or refused with their line', () => {
  const singles = (step: number): Plan => {
    const list = Array.from({ length: 65 }, (_, at) => `192.0.2.${200 - at * step}/32`);
    return plan(l2, ['IPAddressPool', 'a', { addresses: list }]);
  };
  assert.deepEqual(singles(1).spec.pools?.[0]?.addresses, ['192.0.2.136-192.0.2.200']);
  assert.throws(() => singles(2), /line 2: addresses has 65 separate ranges/);
});

test('the operator must be stopped, and its node selector blocks', () => {
  const found = plan(
    pool,
    ['L2Advertisement', 'edge', { nodeSelectors: [{}] }],
    ['MetalLB', 'metallb', { nodeSelector: { rack: 'a' } }],
  );
  assert.deepEqual(blocking(found), ['3 MetalLB', '3 nodeSelector']);
  assert.match(found.remarks[0]?.why ?? '', /stop the MetalLB operator/);
});

const oldConfig = `address-pools:
- name: no
  protocol: layer2
  addresses: [192.0.2.16/28]
  auto-assign: no
- name: routed
  protocol: bgp
  addresses: [192.0.2.40-192.0.2.50]
  bgp-advertisements:
  - {aggregation-length: 32, localpref: 7, communities: [lab]}
- {name: plain, protocol: bgp, addresses: [192.0.2.60/32]}
bgp-communities: {lab: 64512:10}
bfd-profiles: [{name: fast, receive-interval: 50, transmit-interval: 80, echo-mode: off}]
peers:
- my-asn: 64512
  peer-asn: 64513
  peer-address: 192.0.2.1
  hold-time: 2m
  ebgp-multihop: yes
  bfd-profile: fast
  node-selectors: [{match-labels: {kubernetes.io/hostname: n1}}]
`;
/** The configuration starts on line 4. */
const configMap = (config: string): string =>
  `kind: ConfigMap\ndata:\n  config: |\n${config.replace(/^(?=.)/gm, '    ')}`;

test('the ConfigMap gives the same spec as the resources that replaced it', () => {
  const nodeSelectors = [{ matchLabels: { 'kubernetes.io/hostname': 'n1' } }];
  const { spec } = plan(
    ['IPAddressPool', 'no', { addresses, autoAssign: false }],
    ['IPAddressPool', 'routed', { addresses: ['192.0.2.40-192.0.2.50'] }],
    ['IPAddressPool', 'plain', { addresses: ['192.0.2.60/32'] }],
    ['L2Advertisement', 'a', { ipAddressPools: ['no'] }],
    [
      'BGPAdvertisement',
      'b',
      { ipAddressPools: ['routed'], localPref: 7, communities: ['64512:10'] },
    ],
    ['BGPAdvertisement', 'c', { ipAddressPools: ['plain'] }],
    ['BFDProfile', 'fast', { receiveInterval: 50, transmitInterval: 80 }],
    [
      'BGPPeer',
      'peer-1',
      { ...session, holdTime: '2m', ebgpMultiHop: true, bfdProfile: 'fast', nodeSelectors },
    ],
  );
  const found = planOf(configMap(oldConfig));
  assert.deepEqual([found.spec, blocking(found)], [spec, []]);
});

test('findings in the ConfigMap have its names and lines', () => {
  const changed = oldConfig.replace('length: 32', 'length: 24').replace('mode: off', 'mode: on');
  const config = `${changed}  password: hunter2\n  novelty: 1\n`;
  const found = planOf(configMap(config));
  assert.deepEqual(blocking(found), [
    '13 aggregation-length',
    '16 echo-mode',
    '25 password',
    '26 novelty',
  ]);
  assert.doesNotMatch(JSON.stringify(found), /hunter2/);
  const quoted = planOf(`kind: ConfigMap\ndata: ${JSON.stringify({ config })}`);
  assert.deepEqual([...new Set(quoted.remarks.map(({ line }) => line))], [2]);
  assert.throws(
    () => planOf(configMap(oldConfig.replace('layer2', 'arp'))),
    /line 6: protocol must be/,
  );
});

test('the ConfigMap is left out if there are IPAddressPools', () => {
  const found = planOf(`${configMap(oldConfig)}--- {kind: L2Advertisement}
--- {kind: IPAddressPool, metadata: {name: a}, spec: {addresses: [${addresses}]}}`);
  assert.deepEqual([names(found), blocking(found), found.remarks.length], ['a', [], 1]);
});

test('the node preferences of all L2Advertisements are kept with their weights', () => {
  const [a, b] = [
    { weight: 100, preference: rack('a') },
    { weight: 50, preference: rack('b') },
  ];
  const found = plan(
    pool,
    ['L2Advertisement', 'a', { preferredNodeSelectors: [a] }],
    ['L2Advertisement', 'b', { preferredNodeSelectors: [b] }],
  );
  assert.deepEqual([found.spec.pools?.[0]?.preferredNodeSelectors, blocking(found)], [[a, b], []]);
});

test('a node preference for only some Services of a pool is a finding', () => {
  const spec = {
    serviceSelectors: [{ matchLabels: { app: 'web' } }],
    preferredNodeSelectors: [{ weight: 100, preference: rack('a') }],
  };
  const widened = plan(pool, ['L2Advertisement', 'a', spec], ['L2Advertisement', 'b', {}]);
  assert.match(JSON.stringify(widened.remarks), /apply to all Services of the pool/);
  const exact = plan(pool, ['L2Advertisement', 'a', spec]);
  assert.doesNotMatch(JSON.stringify(exact.remarks), /apply to all Services of the pool/);
});

test('a pool that the spec would refuse is reported with its line', () => {
  const other = ['192.0.2.64/28'];
  const first = { addresses: other, serviceAllocation: { priority: 1 } };
  const cases: readonly (readonly [Resource, RegExp])[] = [
    [['IPAddressPool', 'no spaces', first], /m.yaml, line 2: the pool's name: must be/],
    [['IPAddressPool', 'x'.repeat(64), first], /m.yaml, line 2: the pool's name: must be/],
    [['IPAddressPool', 'a', { addresses: other }], /m.yaml, line 2: the pool's name: /],
    [['IPAddressPool', 'b', { addresses }], /m.yaml, line 2: the pool's addresses: .*overlaps/],
    [
      ['IPAddressPool', 'b', { addresses: other, serviceAllocation: { namespaces: ['A B'] } }],
      /m.yaml, line 2: the pool's namespaces: must be/,
    ],
  ];
  for (const [bad, message] of cases) assert.throws(() => plan(pool, bad), message);
});

/** As `kubectl get -o yaml` prints a pool, with an annotation that was pasted from a web page. */
const pasted = `apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  annotations:
    description: Addresses for the second floor\u00a0
    owner: \u00a0the\u200b network team
  name: floor-2
  namespace: metallb-system
spec:
  addresses:
  - 192.0.2.16/28
`;

test('an invisible character in a value that is not read does not matter', () => {
  assert.deepEqual(planOf(pasted).spec, planOf(pasted.replaceAll(/[\u00a0\u200b]/g, '')).spec);
  assert.equal(planOf(pasted).spec.pools?.length, 1);
});

test('a no-break space in a key, the indentation or a used value is named with its line', () => {
  for (const [line, from, to] of [
    [7, 'name: floor-2', 'name: floor-2\u00a0'],
    [7, 'name: floor-2', 'name\u00a0: floor-2'],
    [7, 'name: floor-2', 'name:\u00a0floor-2'],
    [8, '  namespace', '\u00a0 namespace'],
    [8, '  namespace', '  \u00a0namespace'],
    [10, 'addresses:\n  - 192.0.2.16/28', 'addresses:\u00a0[192.0.2.16/28]'],
    [11, '- 192', '-\u00a0192'],
    [11, '  - 192', '\u00a0 - 192'],
    [11, '/28', '/28\u00a0'],
  ] as const) {
    const message = new RegExp(`m.yaml, line ${line}: it contains a no-break space`);
    assert.throws(() => planOf(pasted.replace(from, to)), message, JSON.stringify(to));
  }
});
