/** What happens on a worker: its agent stops, or must start while the VIP is down. */
import assert from 'node:assert/strict';
import { until } from '../lab/harness/clock.ts';
import { block, type K3sCluster, recipe } from './cluster.ts';
import { linesFor } from './installation.ts';

/** The pods of k3s's Helm jobs have ended, and so are never ready. */
const podsAreReady = 'wait --for=condition=Ready pods -A --field-selector status.phase!=Succeeded';

export async function checkWithStoppedAgent(cluster: K3sCluster): Promise<string> {
  const { first, worker } = cluster;
  const policy = `--overrides '{"spec":{"externalTrafficPolicy":"Local"}}'`;
  await cluster.kubectl(`expose deployment web --name local --port 80 --type LoadBalancer`, policy);
  await cluster.addressesOf('local');
  await worker.sh('systemctl stop k3s-agent');
  try {
    const printed = await until(
      async () => {
        const { stdout } = await first.system.exec(['holdfast', 'service', 'check', 'local']);
        return stdout.includes('no ready IPv4 endpoint') && stdout;
      },
      { everyMs: 2_000, what: 'Kubernetes to notice' },
    );
    assert.match(printed, new RegExp(`NotReady node ${worker.name}.*k3s-agent`, 's'));
    assert.doesNotMatch(printed, /selector|kubelet|kube-proxy/);
    return printed;
  } finally {
    await worker.sh('systemctl start k3s-agent');
    await cluster.kubectl('delete service local');
    await cluster.untilKubectl(podsAreReady);
  }
}

/** The package is installed alongside the speaker's pod. */
export async function startWithoutVip(cluster: K3sCluster): Promise<undefined> {
  const { servers, worker } = cluster;
  const [create, install, join, enable] = linesFor(cluster, 'Local proxy');
  assert.ok(create && install && join && enable);
  assert.match(await cluster.type(create), / --catch-vip\n$/);
  await cluster.type(install, join, enable);
  for (const server of servers) await server.sh('systemctl stop holdfast');
  try {
    await assert.rejects(cluster.kubectl('get nodes --request-timeout=2s'));
    // Like a new worker, the agent then knows no server but the VIP.
    await worker.sh(`systemctl stop k3s-agent
      rm /var/lib/rancher/k3s/agent/etc/k3s-agent-load-balancer.json
      systemctl start k3s-agent`);
  } finally {
    for (const server of servers) await server.sh('systemctl start holdfast');
  }
  await cluster.untilHealthy();
  await cluster.untilKubectl(podsAreReady);
}

/** Removes the first server as the recipe says. Holdfast's CA key stays until a reset. */
export async function uninstallServer({ first }: K3sCluster): Promise<undefined> {
  await first.sh(block(recipe, 'Stop or uninstall k3s'));
  await first.sh('test ! -e /usr/local/bin/k3s && test -s /var/lib/holdfast/pki/ca.key');
  await first.sh('holdfast reset --yes && test ! -e /var/lib/holdfast/pki/ca.key');
}
