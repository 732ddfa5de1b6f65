/** The Service probe under a CiliumNetworkPolicy, for a `Cluster` Service with one pod, on n2. */
import assert from 'node:assert/strict';
import { ports } from '../kubernetes/exposed-pods.ts';
import { until } from '../lab/harness/clock.ts';
import { nodesIn, Sampler } from '../lab/harness/sampler.ts';
import type { Scene } from './scene.ts';

export function admit(scene: Scene, sources: readonly object[]): Promise<string> {
  const toPorts = [{ ports: [{ port: `${ports.tcp}`, protocol: 'TCP' }] }];
  const spec = {
    endpointSelector: { matchLabels: { single: 'true' } },
    ingress: sources.map((source) => ({ ...source, toPorts })),
  };
  const metadata = { name: 'single' };
  return scene.cluster.apply(
    JSON.stringify({ apiVersion: 'cilium.io/v2', kind: 'CiliumNetworkPolicy', metadata, spec }),
  );
}

/**
 * In a tunnel, whatever one node forwards to another's pod counts as coming from `world`. A policy
 * that admits only the nodes and the client's address therefore leaves n2 as the only way in.
 */
export async function probeUnderPolicy(scene: Scene): Promise<undefined> {
  const { cluster } = scene;
  const { client } = cluster.lab;
  const pod = 'pod -l app=web --field-selector spec.nodeName=n2';
  await cluster.kubectl(`label ${pod} single=true`);
  await scene.expose({ name: 'single' }, { selector: { single: 'true' }, ipFamilyPolicy: null });
  const [vip = ''] = await scene.vipsOf('single');
  const read = 'get service single -o jsonpath={.spec.ports[0].nodePort}';
  const port = Number(await cluster.kubectl(read));
  const sampler = await Sampler.start(client);
  /** A node port takes the same way through Cilium as the VIP, but on every node. */
  const serves = async (name: string): Promise<boolean> => {
    const options = { port, sources: [null], timeoutMs: 2_000 };
    return nodesIn(await sampler.replies(cluster.node(name).host.address, options)) === 'n2';
  };
  const untilBlamed = (expected: string): Promise<true> =>
    scene.untilStatus(`the probe to blame [${expected}]`, ({ services }) => {
      const blamed = services?.impaired?.map(({ name }) => name) ?? [];
      return nodesIn(blamed) === expected;
    });
  try {
    await admit(scene, [{ fromEntities: ['remote-node'] }, { fromCIDR: [`${client.address}/32`] }]);
    await untilBlamed('n1,n3,n4');
    await scene.holderOf(vip, (name) => name === 'n2');
    assert.deepEqual(await Promise.all(['n1', 'n3', 'n4'].map(serves)), [false, false, false]);
    await sampler.untilNodes([vip], 'n2');

    await admit(scene, [{ fromEntities: ['remote-node', 'world'] }]);
    await untilBlamed('');
    await until(() => serves('n3'), { what: 'n3 to forward' });
  } finally {
    await cluster.kubectl('delete service,ciliumnetworkpolicy single --ignore-not-found');
    await cluster.kubectl(`label ${pod} single-`);
  }
}
