/** The ways in which the tests install k3s and Holdfast, with the manual's commands. */
import { withThirdHost } from '../kubernetes/recipe.ts';
import { promptLinesIn, type TypedLine } from '../packages/typed.ts';
import { block, type K3sCluster, recipe, section } from './cluster.ts';
import type { K3sNode } from './node.ts';

/** A section's lines for the hosts that this cluster has. */
export function linesFor(cluster: K3sCluster, heading: string, page = recipe): TypedLine[] {
  const hosts = cluster.nodes.map((_, at) =>
    at < cluster.servers.length ? `node${at + 1}` : 'worker1',
  );
  const lines = withThirdHost(promptLinesIn(section(page, heading)));
  return lines.filter(({ host }) => hosts.includes(host));
}

/** Adds lines to k3s's configuration file. */
export async function configure(node: K3sNode, ...lines: readonly string[]): Promise<void> {
  const quoted = lines.map((line) => `'${line}'`).join(' ');
  await node.sh(
    `mkdir -p /etc/rancher/k3s; printf '%s\\n' ${quoted} >>/etc/rancher/k3s/config.yaml`,
  );
}

export async function turnOffServiceLb({ servers }: K3sCluster): Promise<void> {
  for (const server of servers) await server.sh(block(recipe, 'Install Kubernetes'));
}

/** Follows the recipe until k3s runs on every host, behind Holdfast's VIP. */
export async function installBoth(cluster: K3sCluster): Promise<void> {
  await cluster.type(...linesFor(cluster, 'Set up Holdfast'));
  await cluster.type(...linesFor(cluster, 'Install Kubernetes'));
  await cluster.useKubeconfig();
}

/** Follows the recipe until k3s runs the Deployment `web`, which has no Service yet. */
export async function installWithWeb(cluster: K3sCluster): Promise<void> {
  await installBoth(cluster);
  await cluster.importImage(cluster.worker);
  await cluster.runWeb();
}

/** Follows the recipe up to its Service. */
export async function followRecipe(cluster: K3sCluster): Promise<undefined> {
  await turnOffServiceLb(cluster);
  await installWithWeb(cluster);
  for (const typed of linesFor(cluster, 'Health checks and Services')) {
    if (typed.line === 'holdfast status') await cluster.untilHealthy();
    await cluster.type(typed);
  }
  await cluster.addressesOf('web');
}
