/**
 * Keeps a migration from changing a Kubernetes cluster that a different Holdfast cluster serves.
 */
import { accountPath, clusterIdKey } from '../../../services/controller/account.ts';
import { otherOwnerText } from '../../../services/controller/setup.ts';
import { type MigrationDeps, refusal } from '../deps.ts';
import type { ClusterApi } from './api.ts';

/**
 * Checks whether the kubeconfig leads to a Kubernetes cluster that a different Holdfast cluster has
 * connected to, and normally throws if it does. The exception is when our own Holdfast cluster is
 * not connected to any Kubernetes cluster yet. Ours may then have been set up to replace the other
 * one, so only a warning is printed.
 */
export async function checkOwner(
  { agent, printLine }: MigrationDeps,
  api: ClusterApi,
  kubeconfig: string,
): Promise<void> {
  // The ServiceAccount's annotation names the Holdfast cluster that has connected. If it cannot be
  // read, the check is skipped, because the kubeconfig may give access to kube-vip's Lease only.
  const account = await api.call('GET', accountPath).catch(() => null);
  const owner = account?.at('metadata', 'annotations', clusterIdKey).text;
  if (!owner || owner === (await agent.status({ linearizable: false })).cluster.id) return;
  if ((await agent.kubernetesStatus()).connected) {
    const hint = 'check its current context; after a restore, first run `holdfast kubernetes set`';
    throw refusal(otherOwnerText(kubeconfig), hint);
  }
  printLine(`warning: ${otherOwnerText(kubeconfig)}`);
}
