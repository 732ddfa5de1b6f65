/** Keeps a migration out of the Kubernetes cluster of another Holdfast cluster. */
import { accountPath, clusterIdKey } from '../../../services/controller/account.ts';
import { otherOwnerText } from '../../../services/controller/setup.ts';
import { type MigrationDeps, refusal } from '../deps.ts';
import type { ClusterApi } from './api.ts';

/**
 * Throws if the kubeconfig leads to a Kubernetes cluster that another Holdfast cluster has
 * connected to. If this Holdfast cluster is not connected to any Kubernetes yet, it may be that
 * other cluster's replacement, so this only prints a warning.
 */
export async function checkOwner(
  { agent, printLine }: MigrationDeps,
  api: ClusterApi,
  kubeconfig: string,
): Promise<void> {
  // A failure to read Holdfast's ServiceAccount is ignored, because the kubeconfig may have access
  // to kube-vip's Lease only.
  const account = await api.call('GET', accountPath).catch(() => null);
  const owner = account?.at('metadata', 'annotations', clusterIdKey).text;
  if (!owner || owner === (await agent.status({ linearizable: false })).cluster.id) return;
  if ((await agent.kubernetesStatus()).connected) {
    const hint = 'check its current context; after a restore, first run `holdfast kubernetes set`';
    throw refusal(otherOwnerText(kubeconfig), hint);
  }
  printLine(`warning: ${otherOwnerText(kubeconfig)}`);
}
