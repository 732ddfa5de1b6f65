/** What the old tools do, as a spec that the cluster takes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { parseHaproxy } from '../../../src/migration/haproxy.ts';
import { parseKeepalived } from '../../../src/migration/keepalived.ts';
import { type OldTools, planOf, withMembers } from '../../../src/migration/plan.ts';
import { parseKubeVip } from './planned.ts';

const nothing: OldTools = { keepalived: null, haproxy: null, kubeVip: null };

const keepalived = parseKeepalived(
  `vrrp_instance a {
  interface eth0
  virtual_router_id 1
  virtual_ipaddress {
    10.0.0.100/24
  }
  virtual_ipaddress_excluded {
    fd00::100
  }
}`,
  'k.conf',
  () => [],
);

const haproxy = (servers: string) =>
  parseHaproxy(
    `listen api
  mode tcp
  bind *:6443
  ${servers}
listen api:two
  mode tcp
  bind 10.0.0.100:80
  server a 10.0.0.11:80
listen elsewhere
  mode tcp
  bind 192.0.2.1:80
  server a 10.0.0.11:80
`,
    'h.cfg',
  );

/** The plan's spec, as the cluster reads it. */
function accepted(spec: Spec): Spec {
  const document = specToDocument({ clusterName: 'test', revision: 1, spec });
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

test('each VIP gets the frontends that listen at it', () => {
  const tools = { ...nothing, keepalived, haproxy: haproxy('server a 10.0.0.11:6443 check') };
  const { spec, remarks } = planOf(tools);
  assert.deepEqual(accepted(spec), spec);
  assert.deepEqual(
    spec.vips.map(({ address }) => address),
    ['10.0.0.100', 'fd00::100'],
  );
  assert.deepEqual(
    spec.frontends.map(({ name, vip, port }) => `${name} ${vip} ${port}`),
    ['api 10.0.0.100 6443', 'api-two 10.0.0.100 80'],
  );
  assert.deepEqual(
    remarks.map(({ what }) => what),
    ['api', 'elsewhere'],
  );
});

test('without a balancer, clients are forwarded to the API servers of all members', () => {
  const { spec } = planOf({ ...nothing, keepalived });
  assert.deepEqual(accepted(spec), spec);
  assert.deepEqual(
    spec.frontends.map(({ name, port, backends }) => [name, port, backends.members]),
    [
      ['kube-apiserver', 6443, { port: 6443 }],
      ['kube-apiserver-2', 6443, { port: 6443 }],
    ],
  );
});

test('servers that are all the members are written as members', () => {
  const servers = 'server a 10.0.0.11:6443 check\n  server b 10.0.0.12:6443 check';
  const { spec } = planOf({ ...nothing, keepalived, haproxy: haproxy(servers) });
  const backendsWith = (...members: readonly string[]) =>
    withMembers(spec, new Set(members)).frontends[0]?.backends;
  assert.deepEqual(backendsWith('10.0.0.11', '10.0.0.12'), {
    members: { port: 6443 },
    drainedMembers: [],
    static: [],
  });
  assert.equal(backendsWith('10.0.0.11', '10.0.0.12', '10.0.0.13')?.static.length, 2);
  assert.equal(backendsWith('10.0.0.11', '10.0.0.13')?.static.length, 2);
});

const environment = [
  ...[
    { name: 'vip_arp', value: 'true' },
    { name: 'port', value: '6443' },
  ],
  ...[
    { name: 'vip_interface', value: 'ens192' },
    { name: 'cp_enable', value: 'true' },
  ],
  ...[
    { name: 'svc_enable', value: 'true' },
    { name: 'address', value: '10.0.0.40' },
  ],
  { name: 'vip_nodename', valueFrom: { fieldRef: { fieldPath: 'spec.nodeName' } } },
];
const pod = { containers: [{ name: 'kube-vip', env: environment }] };

test('the pod and the DaemonSet of kube-vip mean the same', () => {
  for (const document of [
    { kind: 'Pod', spec: pod },
    { kind: 'DaemonSet', spec: { template: { spec: pod } } },
  ]) {
    const kubeVip = parseKubeVip(document, 'kube-vip.yaml');
    assert.deepEqual(kubeVip.lease, { namespace: 'kube-system', name: 'plndr-cp-lock' });
    assert.equal(kubeVip.interface, 'ens192');
    const { spec, remarks } = planOf({ ...nothing, kubeVip });
    assert.deepEqual(accepted(spec), spec);
    assert.equal(spec.vips[0]?.address, '10.0.0.40');
    assert.deepEqual(
      remarks.map(({ what }) => what),
      ['svc_enable'],
    );
  }
});

test('the balancers in an old kube-vip config.yaml are imported', () => {
  const kubeVip = parseKubeVip(
    {
      localPeer: { id: 'server1', address: '192.168.0.70', port: 10000 },
      vip: '192.168.0.75',
      interface: 'ens192',
      startAsLeader: true,
      loadBalancers: [
        {
          name: 'Kubernetes Control Plane',
          type: 'tcp',
          port: 6443,
          bindToVip: true,
          backends: [{ address: '192.168.0.70', port: 6444 }],
        },
        { name: 'web', type: 'http', port: 80, backends: [{ url: 'https://192.168.0.70:6444' }] },
      ],
    },
    'config.yaml',
  );
  const { spec, remarks } = planOf({ ...nothing, kubeVip });
  assert.deepEqual(accepted(spec), spec);
  assert.deepEqual(
    spec.frontends.map(({ name, port, backends }) => [name, port, backends.static[0]?.port]),
    [['Kubernetes-Control-Plane', 6443, 6444]],
  );
  assert.deepEqual(
    remarks.map(({ what }) => what),
    ['web'],
  );
});

test('a file that is not from kube-vip is rejected', () => {
  for (const document of [null, 7, [], { kind: 'Pod', spec: { containers: [{}] } }]) {
    assert.throws(() => parseKubeVip(document, 'x.yaml'), /neither a manifest of kube-vip/);
  }
  assert.throws(() => parseKubeVip({ vip: 'name.example' }, 'x.yaml'), /vip holds no IP address/);
});
