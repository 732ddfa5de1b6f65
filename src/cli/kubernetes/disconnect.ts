/**
 * `holdfast kubernetes disconnect`: releases the Service VIPs, and deletes Holdfast's
 * ServiceAccount. The kubeconfig is checked first, so that a wrong one stops the command before any
 * VIP is released.
 */

import { describeError } from '../../base/errors.ts';
import { type Context, type OutputOptions, print, withAgent } from '../../cli-common/context.ts';
import { confirm, unconfirmed } from '../../cli-common/terminal.ts';
import type { Operations } from '../../cluster/operations.ts';
import { accountPath } from '../../services/controller/account.ts';
import {
  accountOwner,
  deleteAccount,
  deleteDrainHold,
  otherOwnerText,
  withKubeconfig,
} from '../../services/controller/setup.ts';
import {
  activeConnection,
  clusterIdOf,
  isSameCluster,
  otherClusterText,
  otherOwner,
} from './connection.ts';
import { findKubeconfig } from './kubeconfig.ts';
import { areOwnSpeakers, find } from './speaker-objects.ts';

export interface DisconnectOptions extends OutputOptions {
  readonly kubeconfig?: string;
  readonly keepAccount?: boolean;
  readonly yes?: boolean;
}

export async function disconnect(context: Context, options: DisconnectOptions): Promise<void> {
  const { released, kubeconfig } = await withAgent(context, options, async (agent) => {
    const status = await agent.kubernetesStatus();
    const addresses = status.connected ? status.addresses : 0;
    if (addresses > 0 && !options.yes) {
      throw unconfirmed(`all Service VIPs (${addresses}) would become unreachable`);
    }
    const kubeconfig = await usableKubeconfig(context, agent, options);
    if (status.connected && status.holdsDrains && kubeconfig === null && !options.yes) {
      throw unconfirmed(
        'the pods of --hold-drain would block every drain',
        'repeat it with --kubeconfig to delete them, or with --yes to leave them',
      );
    }
    await agent.disconnectKubernetes();
    return { released: addresses, kubeconfig };
  });
  const accountDeleted = kubeconfig !== null;
  if (options.output !== 'json')
    context.terminal.out(`disconnected; Service VIPs released: ${released}\n`);
  if (accountDeleted) {
    await deleteAccount(kubeconfig);
    await deleteDrainHold(kubeconfig);
  }
  const account = accountDeleted ? 'was deleted' : 'remains; repeat with --kubeconfig to delete it';
  const result = { connected: false, released, accountDeleted };
  print(context, options, result, `the ServiceAccount ${account}\n`);
}

/**
 * The kubeconfig with which to delete the ServiceAccount; null to leave the account. A wrong
 * `--kubeconfig` is an error. A problem with a file that the command has found by itself is only a
 * warning, and must not prevent the disconnect.
 */
async function usableKubeconfig(
  context: Context,
  agent: Operations,
  options: DisconnectOptions,
): Promise<string | null> {
  const { kubeconfig: given, keepAccount } = options;
  if (keepAccount) return null;
  const active = await activeConnection(agent);
  if (given !== undefined) {
    if (active === null) return checkedByOwner(context, agent, given, options);
    if (!(await isSameCluster(active, given))) {
      throw unconfirmed(
        otherClusterText(active, given),
        'check its current context, or use --keep-account',
      );
    }
    return unlessTakenOver(context, active.clusterId, given);
  }
  // Without `--kubeconfig`, the ServiceAccount is not deleted in two cases:
  // - Holdfast is not connected, so nothing shows that the account belongs to this Holdfast
  //   cluster.
  // - The Helm chart has made the connection, so the account belongs to the chart.
  if (active === null || active.isOfChart) return null;
  try {
    const found = findKubeconfig(context);
    if (await isSameCluster(active, found))
      return await unlessTakenOver(context, active.clusterId, found);
    context.terminal.err(`warning: ${otherClusterText(active, found)}\n`);
  } catch (error) {
    context.terminal.err(`warning: cannot delete the ServiceAccount: ${describeError(error)}\n`);
  }
  return null;
}

/**
 * Returns the kubeconfig, or null if another Holdfast cluster has since connected with the same
 * ServiceAccount. Deleting the account would invalidate that cluster's token.
 */
async function unlessTakenOver(
  { terminal }: Context,
  clusterId: string,
  kubeconfig: string,
): Promise<string | null> {
  if ([undefined, clusterId].includes(await accountOwner(kubeconfig))) return kubeconfig;
  terminal.err(`warning: ${otherOwnerText(kubeconfig)}\n`);
  return null;
}

/**
 * Checks that the ServiceAccount belongs to this Holdfast cluster, and returns the kubeconfig.
 * Holdfast is no longer connected here, so only the objects in Kubernetes show whose account it is.
 */
async function checkedByOwner(
  { terminal }: Context,
  agent: Operations,
  kubeconfig: string,
  options: DisconnectOptions,
): Promise<string> {
  const owner = await accountOwner(kubeconfig);
  const isOwn = await withKubeconfig(kubeconfig, 'inspect the cluster', async (api) => {
    if (owner !== undefined) return owner === (await clusterIdOf(agent));
    return (
      (await find(api, accountPath)) === null || areOwnSpeakers(agent, api, 'holdfast-system', null)
    );
  });
  if (isOwn === false) throw otherOwner(kubeconfig);
  const doubt = `${kubeconfig} may name a cluster whose ServiceAccount another Holdfast uses`;
  if (isOwn === null) await confirm(terminal, doubt, options);
  return kubeconfig;
}
