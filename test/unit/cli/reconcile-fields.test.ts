/**
 * The two promises of `holdfast reconcile cluster`, for every field of the spec: setting a field
 * changes no other, and a change that can interrupt clients needs `--yes`.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { apiVersion, documentSchema } from '../../../src/cluster/spec/schema.ts';
import { Cluster, vip } from './reconciled-cluster.ts';
import { leafFields } from './schema-fields.ts';

const [routedVip, leasedVip] = ['10.1.0.1', '10.0.0.102'];
const zone = (name: string): object => ({ matchLabels: { zone: name } });
const servers = ['10.0.0.31', '10.0.0.32'].map((address) => ({ address, port: 80 }));
const session = { peerAs: 1, localAs: 2 };

/** Many of its fields differ from their defaults, so that a change that resets them shows. */
const base = {
  timing: { heartbeat: '100ms', promise: '900ms', jitter: '200ms' },
  memberRepair: { enabled: false, delay: '7m' },
  routes: { table: 100, protocol: 99 },
  vips: [
    { address: vip, services: ['shop/web'] },
    { address: routedVip, announce: 'bgp', med: 3, onConflict: 'yield' },
    { address: leasedVip, dhcp: { clientId: 'api' } },
  ],
  bgp: {
    peers: [
      { name: 'a', address: '10.0.0.1', ...session, hosts: ['n1'] },
      { name: 'b', address: '10.0.0.2', ...session, bfd: { interval: '300ms', multiplier: 4 } },
      { name: 'c', address: '10.0.0.3', ...session, nodeSelectors: [zone('a')] },
    ],
  },
  pools: [
    { name: 'lan', addresses: ['10.0.0.200/30'], interface: 'eth0', onQuorumLoss: 'keep' },
    {
      name: 'team',
      addresses: ['10.0.0.208/30'],
      namespaces: ['shop'],
      serviceSelectors: [zone('a')],
      nodeSelectors: [zone('a')],
      upnp: true,
      probe: false,
      egress: false,
      onQuorumLoss: 'release',
    },
    {
      name: 'routed',
      addresses: ['10.2.0.0/24', 'fd00:2::/64'],
      announce: 'bgp',
      ecmp: true,
      peers: ['a', 'b'],
    },
    { name: 'both', addresses: ['10.3.0.0/24'], announce: 'bgp', arp: true },
  ],
  frontends: [
    {
      name: 'api',
      vip,
      port: 6443,
      allowedSources: ['10.0.0.0/24'],
      backends: { members: { port: 6443 }, drainedMembers: ['n3'] },
      healthCheck: {
        port: 6444,
        path: '/up',
        fall: 4,
        caFile: '/ca',
        certFile: '/crt',
        keyFile: '/key',
        tokenFile: '/token',
      },
    },
    {
      name: 'web',
      vip,
      port: 80,
      dataPath: 'ipvs',
      backends: { static: servers },
      healthCheck: { type: 'http', path: '/healthz', expectStatus: 204 },
    },
    {
      name: 'mail',
      vip,
      port: 25,
      proxyProtocol: 'v1',
      backends: { static: servers.slice(1) },
    },
    { name: 'raw', vip, port: 53, backends: { static: servers }, healthCheck: { type: 'none' } },
    {
      name: 'shop',
      vip,
      port: 443,
      dataPath: 'http',
      http: {
        tls: { certFile: '/crt', keyFile: '/key' },
        backendTls: { caFile: '/ca', serverName: 'shop' },
      },
    },
  ],
};

/** A path of the spec, with the keys of its list entries, and a value for it. */
type Change = readonly [path: string, value: unknown];

const within = (path: string, fields: object): Change[] =>
  Object.entries(fields).map(([name, value]) => [`${path}.${name}`, value]);

const harmless: readonly Change[] = [
  ...within('memberRepair', { enabled: true, delay: '9m' }),
  ...within(`vips[${routedVip}]`, { onConflict: 'defend', dnsName: 'api.example' }),
  ['vips[10.0.0.103]', {}],
  ['bgp.peers[d]', { address: '10.0.0.4', ...session }],
  ['bgp.peers[a].hosts', ['n1', 'n2']],
  ['bgp.peers[c].nodeSelectors', [zone('a'), zone('b')]],
  ['pools[new]', { addresses: ['10.0.0.240'] }],
  ...within('pools[lan]', {
    addresses: ['10.0.0.200/29'],
    autoAssign: false,
    priority: 3,
    upnp: true,
    probe: false,
    rebalance: false,
  }),
  ...within('pools[team]', {
    namespaces: ['shop', 'blog'],
    namespaceSelectors: [zone('a')],
    serviceSelectors: [],
    nodeSelectors: [zone('a'), zone('b')],
    onQuorumLoss: 'keep',
  }),
  ...within('pools[routed]', { arp: true, peers: [] }),
  ['frontends[new]', { vip, port: 8000 }],
  ...within('frontends[api]', {
    scheduler: 'weighted',
    prefer: 'local',
    allowedSources: ['10.0.0.0/24', '10.9.0.0/24'],
  }),
  ['frontends[api].allowedSources', null],
  ['frontends[api].backends.drainedMembers', []],
  ...['api', 'web'].flatMap((name) =>
    within(`frontends[${name}].healthCheck`, { interval: '5s', timeout: '3s', rise: 5, fall: 3 }),
  ),
  ...within('frontends[web].backends', { members: { port: 80 }, allBackups: true }),
  ['frontends[web].backends.static[10.0.0.33:80]', {}],
  ...within('frontends[web].backends.static[10.0.0.31:80]', { weight: 4, draining: true }),
  ['frontends[shop].backends.static[10.0.0.33:80]', {}],
  ['frontends[shop].http.terminateKubernetesApi', true],
];

const announcement = { communities: ['no-export'], localPreference: 50, med: 7 };
const interrupting: readonly Change[] = [
  ['timing', 'lan'],
  ...within('timing', { heartbeat: '50ms', promise: '600ms', jitter: '100ms' }),
  ...within('routes', { table: 101, protocol: 98 }),
  ...within(`vips[${vip}]`, {
    interface: 'eth1',
    onConflict: 'yield',
    announce: 'route',
    services: [],
  }),
  // The Service would give up its address from a pool.
  [`vips[${vip}].services`, ['shop/web', 'shop/blog']],
  ...within(`vips[${routedVip}]`, { ecmp: true, ...announcement }),
  ...within(`vips[${leasedVip}]`, { 'dhcp.clientId': 'other', dhcp: null }),
  ...within('bgp.peers[a]', {
    address: '10.0.0.9',
    port: 1790,
    peerAs: 3,
    localAs: 4,
    hosts: ['n2'],
    multihop: true,
    holdTime: '30s',
    families: ['ipv4'],
    sourceAddress: '10.0.0.11',
    routerId: '10.0.0.11',
    passwordFile: '/password',
    gracefulRestart: true,
    bfd: {},
  }),
  ...within('bgp.peers[b]', {
    hosts: ['n1'],
    nodeSelectors: [zone('a')],
    'bfd.interval': '50ms',
    'bfd.multiplier': 2,
    bfd: null,
  }),
  ...within('pools[lan]', {
    addresses: ['10.0.0.200'],
    namespaces: ['shop'],
    namespaceSelectors: [zone('a')],
    serviceSelectors: [zone('a')],
    nodeSelectors: [zone('a')],
    preferredNodeSelectors: [{ preference: zone('a') }],
    interface: 'eth1',
    interfaces: ['eth1', 'eth2'],
    gateway: ['10.0.0.1'],
    onQuorumLoss: 'release',
    spread: true,
    egress: false,
    shared: 'standby',
    announce: 'route',
  }),
  ['pools[lan]', { dhcp: true, addresses: [] }],
  ...within('pools[team]', { upnp: false, probe: true, egress: true }),
  ...within('pools[routed]', {
    ecmp: false,
    peers: ['a'],
    aggregationLength: 24,
    aggregationLengthV6: 64,
    ...announcement,
  }),
  ...within('pools[both]', { arp: false, peers: ['a'] }),
  ...within('frontends[api]', {
    vip: routedVip,
    port: 8443,
    dataPath: 'proxy',
    scheduler: 'least-connections',
    proxyProtocol: 'v2',
    allowedSources: ['10.0.0.0/25'],
    'backends.members.port': 7443,
    'backends.drainedMembers': ['n1', 'n2', 'n3'],
    // The frontend could no longer use `relay`.
    'backends.static[10.0.0.33:6443]': {},
  }),
  ...within('frontends[api].healthCheck', {
    port: 6445,
    host: 'api.example',
    path: '/other',
    timeout: '10ms',
    expectStatus: 204,
    caFile: '/other',
    trust: 'system',
    serverName: 'api',
    certFile: '/other',
    keyFile: '/other',
    tokenFile: '/other',
  }),
  ...within('frontends[web]', {
    scheduler: 'source-hash',
    allowedSources: ['10.0.0.0/24'],
    'healthCheck.type': 'https',
  }),
  ...within('frontends[web].backends.static[10.0.0.31:80]', { backup: true, mode: 'direct' }),
  ...within('frontends[mail].healthCheck', { proxyProtocol: false, caFile: '/ca' }),
  ['frontends[mail].backends.static[10.0.0.32:80].draining', true],
  // Without a health check, a wrong backend gets its share of the clients.
  ...within('frontends[raw]', {
    protocol: 'udp',
    'backends.static[10.0.0.33:80]': {},
    'backends.members': { port: 80 },
  }),
  ...within('frontends[shop].http.tls', { certFile: '/other', keyFile: '/other' }),
  ...within('frontends[shop].http.backendTls', {
    caFile: '/other',
    trust: 'system',
    serverName: 'other',
  }),
];

/** These identify an entry. Another value removes the entry and adds a new one. */
const keys = [
  'vips[].address',
  'bgp.peers[].name',
  'pools[].name',
  'frontends[].name',
  'frontends[].backends.static[].address',
  'frontends[].backends.static[].port',
];

/** The partial spec that names only this path. */
function partialSpec([path, value]: Change): object {
  return Object(
    [...path.matchAll(/(\w+)(?:\[(.+?)\])?/g)].reduceRight((inner, [, name = '', key]) => {
      if (key === undefined) return { [name]: inner };
      const [address, port] = key.split(':');
      const identity = { vips: { address }, static: { address, port: Number(port) } }[name];
      return { [name]: [{ ...(identity ?? { name: key }), ...Object(inner) }] };
    }, value),
  );
}

function baseCluster(): Cluster {
  const { spec } = parseSpecDocument({ apiVersion, kind: 'Cluster', spec: base });
  return Object.assign(new Cluster(), { spec, records: [] });
}

const args = `--vip ${vip}`;

/** A field can be set only without its counterpart here. */
const counterparts = [
  ['caFile', 'trust'],
  ['interface', 'interfaces'],
  ['timing', 'timing.heartbeat', 'timing.promise', 'timing.jitter'],
];

/** The lines of a diff that concern another field than `path`. */
function otherChanges(path: string, lines: readonly string[]): string[] {
  const own = counterparts.flatMap((names) => {
    const name = names.find((it) => path.endsWith(it));
    // One of the three times is an alternative to a profile, but not to the other two.
    if (name === undefined || name.startsWith('timing.')) return [];
    return names.map((it) => path.slice(0, -name.length) + it);
  });
  // A check of type `https` always shows `trust`.
  if (path.endsWith('.type')) own.push(path.replace(/type$/, 'trust'));
  const concerns = (line: string, it: string): boolean =>
    line.startsWith(it, 2) && /[:.[]/.test(line.charAt(2 + it.length));
  return lines.filter((line) => ![path, ...own].some((it) => concerns(line, it)));
}

test('every field of the spec is classified', () => {
  const classified = [...harmless, ...interrupting].flatMap(([path, value]) => {
    const field = path.replace(/\[.+?\]/g, '[]');
    return field.endsWith('[]') ? Object.keys(Object(value)).map((it) => `${field}.${it}`) : field;
  });
  // A list of selectors is one value.
  const fields = leafFields(documentSchema.shape.spec).map((it) =>
    it.replace(/(?<=Selectors)\[.*/, ''),
  );
  const unclassified = fields.filter((it) => !classified.includes(it) && !keys.includes(it));
  assert.deepEqual(unclassified, [], 'add a row, and see src/cli/reconcile/interruptions.ts');
});

test('each field changes alone, and needs --yes unless it is harmless', async () => {
  const misjudged: string[] = [];
  for (const change of [...harmless, ...interrupting]) {
    const cluster = baseCluster();
    const former = cluster.spec;
    const { code, out, err } = await cluster.try(args, partialSpec(change));
    assert.match(out, /"changed": ?true/, `${change[0]}: ${err}`);
    assert.deepEqual(otherChanges(change[0], JSON.parse(out).changes), [], change[0]);
    const isRefused = code !== 0 && err.includes('--yes') && cluster.spec === former;
    if (isRefused !== interrupting.includes(change)) misjudged.push(JSON.stringify(change));
  }
  assert.deepEqual(misjudged, []);
});

test('the removal of any entry needs --yes', async () => {
  const lists = [
    [{ vips: [{ address: leasedVip }] }, { vips: [] }],
    [{ bgp: { peers: [{ name: 'c' }] } }, { bgp: { peers: [] } }],
    [{ pools: [{ name: 'lan' }] }, { pools: [] }],
    [{ frontends: [{ name: 'web' }] }, { frontends: [] }],
    [
      partialSpec(['frontends[web].backends.static[10.0.0.31:80]', {}]),
      partialSpec(['frontends[web]', {}]),
    ],
  ];
  for (const [named, deleted] of lists) {
    const cluster = baseCluster();
    assert.equal(await cluster.reconcile(args, named), '');
    await cluster.interrupt(/--yes/, args, deleted);
  }
});

test('setting a field changes no other, whatever was set before', async () => {
  const changes = [...harmless, ...interrupting];
  let applied = 0;
  const setInTurn = async (sequence: readonly Change[]): Promise<void> => {
    const cluster = baseCluster();
    for (const change of sequence) {
      const { code, out, err } = await cluster.try(args, partialSpec(change), '--yes');
      // A value can contradict one that was set before.
      if (code !== 0) assert.match(err, /the spec is not valid/);
      else assert.deepEqual(otherChanges(change[0], JSON.parse(out).changes), [], change[0]);
      if (code === 0) applied++;
    }
  };
  const sequences = fc.shuffledSubarray(changes, { minLength: 2, maxLength: 12 });
  await fc.assert(fc.asyncProperty(sequences, setInTurn), { seed: 1, numRuns: 20 });
  assert.ok(applied > 50);
});
