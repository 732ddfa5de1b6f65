/** The cluster spec of a stored sample, which uses what the sample's state format offers. */

const vip = '10.77.0.100';
const selector = {
  matchLabels: { edge: 'true' },
  matchExpressions: [{ key: 'rack', operator: 'NotIn', values: ['z'] }],
};

/** @param files a directory with `tls.crt`, `tls.key` and `secret` */
export function sampleSpec(format: number, files: string): object {
  const since = <T>(first: number, fields: T): T | undefined =>
    format >= first ? fields : undefined;
  const from = (first: number, ...items: object[]): object[] => since(first, items) ?? [];
  const [certFile, keyFile, secret] = ['tls.crt', 'tls.key', 'secret'].map(
    (it) => `${files}/${it}`,
  );
  const route = { communities: ['64501:7'], localPreference: 200, med: 5 };

  const vips = [
    { address: vip, ...since(7, { dnsName: 'api.example.test' }) },
    { address: 'fd77::100', interface: 'eth0', onConflict: 'yield' },
    { address: '10.77.0.101', ...since(10, { interface: 'route:auto', services: ['shop/web'] }) },
    ...from(7, { address: '10.90.0.1', announce: 'bgp', ...route }),
    ...from(7, { address: '10.90.0.2', announce: 'route' }),
    ...from(7, { address: '10.77.0.102', dhcp: { clientId: 'sample' } }),
  ];

  const frontends = [
    {
      name: 'api',
      vip,
      port: 6443,
      dataPath: format >= 6 ? 'relay' : 'nftables',
      backends: { members: { port: 6443 }, drainedMembers: ['n3'] },
      healthCheck: {
        type: 'https',
        path: '/readyz',
        interval: '3s',
        timeout: '2s',
        rise: 3,
        fall: 4,
        expectStatus: 204,
        caFile: certFile,
        serverName: 'api.example.test',
        ...since(7, { certFile, keyFile, port: 6444 }),
        ...since(9, { host: 'api.example.test' }),
      },
    },
    {
      name: 'web',
      vip,
      port: 443,
      dataPath: 'http',
      scheduler: 'weighted',
      prefer: 'local',
      backends: {
        static: [
          { address: '10.77.0.31', port: 8443, weight: 3 },
          { address: '10.77.0.32', port: 8443, draining: true },
          ...from(7, { address: 'web.example.test', port: 8443, backup: true }),
        ],
        ...since(7, { allBackups: true }),
      },
      healthCheck: { type: 'https', trust: 'system', ...since(7, { tokenFile: secret }) },
      http: {
        tls: { certFile, keyFile },
        backendTls: { caFile: certFile, serverName: 'web.example.test' },
      },
    },
    {
      name: 'dns',
      vip,
      port: 53,
      protocol: 'udp',
      dataPath: 'ipvs',
      scheduler: 'source-hash',
      backends: { static: [{ address: '10.77.0.33', port: 53, mode: 'direct' }] },
      healthCheck: { type: 'none' },
    },
    ...from(7, {
      name: 'mail',
      vip,
      port: 25,
      dataPath: 'proxy',
      proxyProtocol: 'v2',
      allowedSources: ['10.77.0.0/24'],
      backends: { static: [{ address: '10.77.0.34', port: 25 }] },
      healthCheck: { type: 'tcp', proxyProtocol: true },
    }),
  ];

  const pools = [
    {
      name: 'main',
      addresses: ['10.77.0.160/29', 'fd77::160/125'],
      interface: 'eth0',
      ...since(8, { onQuorumLoss: 'release', priority: 5, nodeSelectors: [selector] }),
      ...since(9, { spread: true, preferredNodeSelectors: [{ weight: 2, preference: selector }] }),
      ...since(10, { rebalance: false }),
    },
    {
      name: 'routed',
      addresses: ['10.91.0.0/29'],
      namespaces: ['shop'],
      autoAssign: false,
      announce: 'bgp',
      ecmp: true,
      ...route,
      ...since(8, { peers: ['tor'], serviceSelectors: [selector] }),
      ...since(10, { aggregationLength: 29 }),
    },
    { name: 'leased', dhcp: true, interface: 'eth0', autoAssign: false },
    { name: 'mapped', addresses: ['10.77.0.170-10.77.0.171'], upnp: true, autoAssign: false },
    ...from(10, {
      name: 'two-links',
      addresses: ['10.77.0.184/31'],
      interfaces: ['eth0', 'eth1'],
      autoAssign: false,
    }),
    ...from(9, {
      name: 'both-sites',
      addresses: ['10.77.0.180/31'],
      autoAssign: false,
      namespaceSelectors: [selector],
      shared: 'standby',
      probe: false,
    }),
    ...from(11, {
      name: 'second',
      addresses: ['10.77.0.190/31'],
      autoAssign: false,
      gateway: ['10.77.0.1'],
      egress: false,
    }),
  ];

  const peer = {
    address: '10.77.0.1',
    peerAs: 64500,
    localAs: 64501,
    holdTime: '30s',
    passwordFile: secret,
    bfd: { interval: '500ms', multiplier: 4 },
    ...since(8, { name: 'tor', port: 1179 }),
    ...since(10, { hosts: ['n1', 'n2', 'n3'], nodeSelectors: [selector] }),
    ...since(12, { gracefulRestart: true }),
  };

  return {
    timing: { heartbeat: '100ms', promise: '2500ms', jitter: '400ms' },
    vips,
    frontends,
    ...since(7, { pools, bgp: { peers: [peer] }, routes: { protocol: 201, table: 77 } }),
    ...since(8, { memberRepair: { enabled: false, delay: '10m' } }),
  };
}
