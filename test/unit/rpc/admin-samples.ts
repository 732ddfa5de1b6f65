/** Samples of the admin operations, for the tests of the service and for the fuzzer. */
import type { Operations } from '../../../src/cluster/operations.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import type { OperationName, OperationResult } from '../../../src/rpc/admin/operations.ts';

/** One call of each operation with every kind of value, and an answer likewise. */
export const samples: {
  readonly [K in OperationName]: {
    readonly args: Parameters<Operations[K]>;
    readonly result: OperationResult<K>;
  };
} = {
  status: {
    args: [{ linearizable: true, brief: true }],
    result: {
      apiVersion: 'holdfast/v1',
      warnings: ['é', '"'],
      vips: [],
      frontends: [{ backends: [1, null] }, {}],
      waitingFor: null,
    } as unknown as StatusDocument,
  },
  getSpec: { args: [{ local: true }], result: { kind: 'Cluster', spec: { vips: [null, 1] } } },
  applySpec: {
    args: [{ document: { a: ['x', null, 1.5] }, dryRun: true, yes: false }],
    result: { revision: 2 ** 40, changed: true, changes: ['+ a', '- b'], warnings: ['w'] },
  },
  createToken: {
    args: [{ ttlMs: 86_400_000, uses: null, description: 'd', token: 'abcdef.0123456789abcdef' }],
    result: { token: 't', id: 'i', expires: 'e', caHash: 'c', joinCommand: 'j' },
  },
  listTokens: {
    args: [],
    result: [
      { id: 'a', expires: 'e', usesLeft: null, description: '' },
      { id: 'b', expires: 'e', usesLeft: 0, description: 'two' },
    ],
  },
  revokeToken: { args: ['abc'], result: undefined },
  removeMember: { args: [{ name: 'n2', force: true }], result: { removed: 'n2' } },
  promoteMember: {
    args: ['n2'],
    result: { promoted: 'n2', changed: true, voters: 2, warnings: ['two'] },
  },
  setMember: {
    args: [{ name: 'n2', priority: -3, address: null, draining: false, force: true }],
    result: { name: 'n2', changed: true, keptVips: [{ address: 'fd00::1', services: ['a/b'] }] },
  },
  saveSnapshot: {
    args: [],
    result: { index: 2 ** 40, term: 3, state: Buffer.from([0, 255]) },
  },
  readEvents: {
    args: [{ member: 'n2', after: 2 ** 40, before: null }],
    result: {
      lines: Buffer.from('{}\n'),
      start: 2 ** 40,
      end: 2 ** 40 + 3,
      hasMore: true,
      wallNowMs: 1_800_000_000_000,
    },
  },
  rebalance: {
    args: [
      {
        member: 'n2',
        frontend: 'api',
        silentMs: 2_000,
        surplus: [{ server: 'n1', connections: 5 }],
      },
    ],
    result: [{ server: 'n1', connections: 40, ended: 5 }],
  },
  canStop: { args: [null], result: { ok: false, reason: 'two voters' } },
  requestStopTurn: { args: [{ name: 'n2' }], result: { ok: false, reason: 'n3 is down' } },
  checkVoter: {
    args: [{ hasTurn: true }],
    result: { eligible: false, reason: 'it has the turn to stop', code: 'stopping' },
  },
  transfer: { args: ['n2'], result: { leader: 'n2' } },
  listCertificates: { args: [], result: [{ name: 'a', nodeId: 'x', expires: null }] },
  renewCertificate: { args: [], result: { name: 'a', nodeId: 'x', expires: '2027' } },
  admit: {
    args: [
      {
        token: 't',
        name: 'n',
        address: 'h:1',
        role: 'witness',
        csr: 'c',
        version: 'v',
        formatVersion: 1,
        replace: null,
      },
    ],
    result: {
      formatVersion: 12,
      clusterId: 'c',
      clusterName: 'n',
      nodeId: 'i',
      certificate: 'p',
      caCertificate: 'q',
      caKey: null,
      vips: [
        { address: '10.0.0.1', interface: null },
        { address: '::1', interface: 'eth0' },
      ],
      members: [{ id: 'a', name: 'n', address: 'h:1', publicKeyHash: 'f' }],
      already: true,
    },
  },
  report: {
    args: [
      {
        nodeId: 'b',
        version: 'v',
        formatVersion: 1,
        address: 'h:1',
        certExpires: 'e',
        macs: ['m'],
      },
    ],
    result: undefined,
  },
  reportFindings: {
    args: [
      {
        nodeId: 'b',
        findings: [
          { code: 'hook-failed', subject: 's', message: 'm', remedy: 'r', isAdvice: true },
        ],
      },
    ],
    result: undefined,
  },
  observe: {
    args: [
      {
        nodeId: 'b',
        term: 4,
        ageMs: 12.5,
        observations: [
          {
            address: '10.0.0.100',
            reached: false,
            code: 'connection-refused',
            reason: 'no ARP answer',
            reachedBefore: true,
          },
        ],
      },
    ],
    result: undefined,
  },
  caStatus: { args: [], result: { caHash: 'h', memberRemoved: false, members: [] } },
  rotateCa: { args: [{ certificate: 'p', hash: 'h', replaces: 'g' }], result: undefined },
  fetchCaKey: { args: [{ nodeId: 'b', hash: 'h' }], result: { key: 'k' } },
  connectKubernetes: {
    args: [
      {
        token: 't',
        server: 'https://a',
        serverName: 'n',
        caCertificate: 'p',
        loadBalancerClass: 'c',
        isDefault: true,
        addsBackends: true,
        marksDeadPods: true,
        ignoresDeadNodes: true,
        probeToken: 'p',
        drainHoldImage: 'pause',
      },
    ],
    result: undefined,
  },
  rebalanceServices: {
    args: [{ dryRun: true }],
    result: { isBusy: false, moves: [{ address: '10.0.0.200', from: 'n1', to: 'n2' }] },
  },
  releasePool: {
    args: [{ name: 'default', yes: true }],
    result: { services: ['default/web'], reservations: [] },
  },
  disconnectKubernetes: { args: [], result: undefined },
  kubernetesStatus: { args: [], result: { connected: false } },
  fetchBgpPassword: { args: [{ nodeId: 'b', version: 'v' }], result: { password: 'p' } },
  probeServices: {
    args: [{ probes: [{ kind: 'syn', address: '10.0.0.200', port: 80, target: 'b' }] }],
    result: { outcomes: ['answered'], details: ['02:00:00:00:00:01'] },
  },
  testLink: {
    args: [
      {
        token: 7,
        step: 'report',
        vips: [{ address: '10.0.0.200', pool: 'main' }],
        links: [{ vip: 0, port: 80, hosts: [{ id: 'b', mac: '02:00:00:00:00:01', mtu: 1500 }] }],
        packets: ['syn'],
      },
    ],
    result: { interfaces: [{ index: 2, mac: '02:00:00:00:00:02', mtu: 1500 }], received: [31] },
  },
  checkService: {
    args: [{ name: 'web' }],
    result: {
      apiVersion: 'holdfast/v1',
      service: 'default/web',
      verdict: 'ok',
      firstFailure: null,
      steps: [],
    },
  },
  probeKubelet: { args: [{ address: '10.0.0.4', port: 10_250 }], result: { reached: true } },
  shareEndpoints: {
    args: [
      {
        nodeId: 'b',
        kubelets: [{ id: 'c', node: 'n3', address: '10.0.0.3', port: 10_250, isAssumed: true }],
        map: Buffer.from('map'),
        ageMs: 5,
        boots: [{ id: 'c', bootId: 'first' }],
      },
    ],
    result: { bootId: 'second' },
  },
  avoidNodes: {
    args: [
      {
        nodeId: 'b',
        plans: [
          {
            node: 'n3',
            address: '10.0.0.3',
            port: 10_250,
            avoided: [{ address: '10.96.0.9', protocol: 'udp', port: 53, endpoint: '10.244.3.2' }],
            resetPods: ['10.244.3.2'],
            resetHosts: ['10.0.0.3'],
          },
        ],
      },
    ],
    result: { problem: 'the service proxy uses IPVS', lacksMap: true },
  },
  fetchKubernetesToken: {
    args: [{ nodeId: 'b', hash: 'h' }],
    result: { token: 't', probeToken: 'p' },
  },
  confirmCa: { args: [{ nodeId: 'b', hash: 'h' }], result: undefined },
  signCertificate: { args: [{ nodeId: 'b', csr: 'c' }], result: { certificate: 'p' } },
};
