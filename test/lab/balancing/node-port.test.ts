/** A frontend whose backends are a NodePort of the members, served by the real kube-proxy. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { binary } from '../../kubernetes/binaries.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';

test('a frontend to a NodePort', async (t) => {
  await using lab = await createLab({ hosts: 3 });
  const [n1, n2, pod] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const [api] = await Promise.all([KubeApi.start(lab.client), ApiServer.startAll(lab.hosts)]);
  await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
    metadata: { name: 'web', labels: { 'kubernetes.io/service-name': 'web' } },
    addressType: 'IPv4',
    endpoints: [{ addresses: [pod.address] }],
    ports: [{ name: '', port: apiServerPort }],
  });
  await api.createService('web', {
    type: 'NodePort',
    allocateLoadBalancerNodePorts: null,
    ports: [{ port: 80, nodePort: 30080 }],
  });
  for (const host of [n1, n2]) {
    const { name, address } = host;
    host.agentWrapper = asUnit([host.directory]);
    const status = { addresses: [{ type: 'InternalIP', address }] };
    await api.call('POST', '/api/v1/nodes', { metadata: { name }, status });
    const flags = [
      `--kubeconfig=${api.kubeconfig}`,
      `--hostname-override=${name}`,
      '--proxy-mode=nftables',
      '--oom-score-adj=0',
    ];
    // All namespaces share these settings, so kube-proxy must leave them alone.
    const conntrack = ['max-per-core', 'tcp-timeout-established', 'tcp-timeout-close-wait'].map(
      (it) => `--conntrack-${it}=0`,
    );
    host.spawn([binary('kube-proxy'), ...flags, ...conntrack], { log: 'kube-proxy' });
  }
  await Cluster.form(lab, { members: 2 });
  const add = (name: string, ...flags: string[]): Promise<string> =>
    n1.must(['frontend', 'add', name, '--member-port', '30080', ...flags]);

  await t.test('auto uses the proxy, and serves every client', async () => {
    await add('ingress', '--port', '80');
    for (const host of [n1, n2])
      await untilStatus(
        host,
        'the relay for the API and the proxy for the NodePort',
        ({ frontends }) =>
          frontends.every(({ name, dataPath, dataPathReason }) =>
            name === 'ingress'
              ? dataPath === 'proxy' && /^auto: port 30080 has no listening/.test(dataPathReason)
              : dataPath === 'relay',
          ),
      );
    await untilHealthy([n1, n2]);
    for (const client of [lab.client, n1, n2]) {
      const replies = await client.fetchAll(Array(20).fill(`line://${lab.vip}:80/whoami`));
      assert.deepEqual(
        replies.map(({ error }) => error),
        Array(20).fill(null),
        client.name,
      );
    }
  });

  await t.test('an explicit kernel path is not HEALTHY', async () => {
    await add('forced', '--port', '81', '--data-path', 'nftables');
    const { verdict } = await untilWarning(n1, /forced via nftables.*NodePort/);
    assert.equal(verdict, 'degraded');
  });

  await t.test('doctor warns of a VIP that is the only address of its interface', async () => {
    for (const host of [n1, n2])
      await host.exec(['sh', '-c', 'ip link add eth1 up type veth peer eth2; ip link set eth2 up']);
    await n1.must(['vip', 'add', '10.78.0.100', '--interface', 'eth1']);
    const warnings = (await n1.cli(['doctor'])).stdout.match(/WARN +vip-node-ip +\S+/g);
    assert.deepEqual(
      warnings?.map((line) => line.split(' ').at(-1)),
      ['eth1'],
    );
  });
});
