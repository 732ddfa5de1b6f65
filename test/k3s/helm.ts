/** The README's Helm section, on a k3s that has no package of Holdfast. */
import { localRepository } from '../../src/cli/manifest/image.ts';
import { assertNoHarm } from '../cilium/planned-work.ts';
import { block, type K3sCluster } from './cluster.ts';
import { installK3sAlone, turnOffServiceLb } from './installation.ts';

export async function followReadme(cluster: K3sCluster): Promise<string> {
  await turnOffServiceLb(cluster);
  await installK3sAlone(cluster);
  await Promise.all(cluster.nodes.map((node) => cluster.importImage(node)));
  await cluster.runWeb();
  const commands = block('README.md', 'Kubernetes already runs: Helm');
  await cluster.shell(commands.replace('registry.example/holdfast', localRepository));
  const vips = await cluster.addressesOf('web');
  await using lan = await cluster.traffic(vips);
  await cluster.first.sh('systemctl restart k3s');
  await cluster.worker.sh('systemctl restart k3s-agent');
  await cluster.untilKubectl('holdfast status');
  return await assertNoHarm({ lan }, vips);
}
