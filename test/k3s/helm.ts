/** The chart, on a k3s that has no package of Holdfast and so no control-plane VIP. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { defined } from '../../src/base/assert.ts';
import { localRepository } from '../../src/cli/manifest/image.ts';
import { assertNoHarm } from '../cilium/planned-work.ts';
import { block, type K3sCluster, manifests, recipe } from './cluster.ts';
import { linesFor, turnOffServiceLb } from './installation.ts';

export async function installK3sAlone(cluster: K3sCluster): Promise<undefined> {
  const { address } = cluster.first.host;
  const lines = linesFor(cluster, 'Install Kubernetes').map(({ host, line }) => {
    return { host, line: line.replaceAll('10.0.0.100', address) };
  });
  await turnOffServiceLb(cluster);
  await cluster.type(...lines);
  await cluster.useKubeconfig(address);
  await Promise.all(cluster.nodes.map((node) => cluster.importImage(node)));
  await cluster.runWeb();
}

async function restartUnderTraffic(cluster: K3sCluster): Promise<string> {
  const vips = await cluster.addressesOf('web');
  await using lan = await cluster.traffic(vips);
  await cluster.first.sh('systemctl restart k3s');
  await cluster.worker.sh('systemctl restart k3s-agent');
  await cluster.untilKubectl('holdfast status');
  return await assertNoHarm({ lan }, vips);
}

/** Follows the README's section on Helm, and then uninstalls the chart as the manual says. */
export async function followReadme(cluster: K3sCluster): Promise<string> {
  const commands = block('README.md', 'Kubernetes already runs: Helm');
  await cluster.shell(commands.replace('registry.example/holdfast', localRepository));
  try {
    return await restartUnderTraffic(cluster);
  } finally {
    const guide = readFileSync(join(root, 'docs/guides/upgrade.md'), 'utf8');
    const [, uninstall] = /```sh\n([^`]*wipe=true[^`]*)```/.exec(guide) ?? [];
    await cluster.kubectl('delete service web');
    await cluster.shell(defined(uninstall, "the commands of the chart's uninstall"));
  }
}

export async function installAsHelmChart(cluster: K3sCluster): Promise<string> {
  const content = await cluster.shell(`helm package charts/holdfast -d "$HOME" >&2
    base64 -w0 "$HOME"/holdfast-*.tgz`);
  const resource = block(recipe, 'The chart as a HelmChart', 'yaml').replace('…', content);
  await cluster.first.write(`${manifests}/holdfast.yaml`, resource);
  await cluster.kubectl('expose deployment web --name second --port 80 --type LoadBalancer');
  await cluster.untilKubectl('-n holdfast-system rollout status daemonset --timeout=30s');
  const vips = await cluster.addressesOf('second');
  await using lan = await cluster.traffic(vips);
  await cluster.untilKubectl('holdfast status');
  return await assertNoHarm({ lan }, vips);
}
