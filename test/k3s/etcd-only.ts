/** A cluster whose second server runs etcd and Holdfast's package, but no API server. */
import assert from 'node:assert/strict';
import { defined } from '../../src/base/assert.ts';
import type { K3sCluster } from './cluster.ts';
import { configure, installBoth, turnOffServiceLb } from './installation.ts';

export async function installWithEtcdOnly(cluster: K3sCluster): Promise<undefined> {
  const parts = ['apiserver', 'controller-manager', 'scheduler'];
  await configure(cluster.node('n2'), ...parts.map((name) => `disable-${name}: true`));
  await turnOffServiceLb(cluster);
  await installBoth(cluster);
  await cluster.untilKubectl('wait --for=condition=Ready node n1 n2 n3');
  await cluster.first.sh('holdfast kubernetes connect --pool 10.77.0.200-10.77.0.220');
}

export async function followDrainAdvice(cluster: K3sCluster): Promise<string> {
  const warning = await cluster.untilStatus('a finding about n2', ({ warnings }) =>
    warnings.find((it) => /backend n2 .* 503/.test(it)),
  );
  const [, command] = /run `(holdfast backend drain n2)`.*etcd-only/.exec(warning) ?? [];
  await cluster.first.sh(defined(command, `the remedy in "${warning}"`));
  await cluster.untilHealthy();
  return warning;
}

export async function addSpeakersElsewhere(cluster: K3sCluster): Promise<undefined> {
  await cluster.importImage(cluster.worker);
  await cluster.first.sh('holdfast kubernetes add-speakers --image localhost/holdfast');
  const nodes = await cluster.kubectl("-n holdfast-system get pods -o 'jsonpath={..nodeName}'");
  assert.equal(nodes, cluster.worker.name);
}
