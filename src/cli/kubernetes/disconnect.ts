/** `holdfast kubernetes disconnect`. It checks the kubeconfig before it releases a VIP. */
import { describeError, OperatingError } from '../../base/errors.ts';
import type { Operations } from '../../cluster/operations.ts';
import {
  type Context,
  type ExitCode,
  type OutputOptions,
  print,
  withAgent,
} from '../../command/context.ts';
import {
  deleteAccount,
  deleteDrainHold,
  listServiceUids,
} from '../../services/controller/setup.ts';
import { activeConnection, isSameCluster, otherClusterText } from './connection.ts';
import { findKubeconfig } from './kubeconfig.ts';

export interface DisconnectOptions extends OutputOptions {
  readonly kubeconfig?: string;
  readonly keepAccount?: boolean;
  readonly yes?: boolean;
}

export async function disconnect(context: Context, options: DisconnectOptions): Promise<ExitCode> {
  const { released, kubeconfig } = await withAgent(context, options, async (agent) => {
    const status = await agent.kubernetesStatus();
    const addresses = status.connected ? status.addresses : 0;
    if (addresses > 0 && !options.yes) {
      throw unconfirmed(
        `all Service VIPs (${addresses}) would become unreachable`,
        'repeat it with --yes to confirm',
      );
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
  return 0;
}

/** A file that the command has found by itself must not keep it from disconnecting. */
async function usableKubeconfig(
  context: Context,
  agent: Operations,
  { kubeconfig: given, keepAccount }: DisconnectOptions,
): Promise<string | null> {
  if (keepAccount) return null;
  const active = await activeConnection(agent);
  if (given !== undefined) {
    if (active === null) await listServiceUids(given);
    else if (!(await isSameCluster(active, given))) {
      throw unconfirmed(
        otherClusterText(active, given),
        'check its current context, or use --keep-account',
      );
    }
    return given;
  }
  // Without a connection, nothing shows that the account there belongs to this Holdfast cluster.
  if (active === null || active.isOfChart) return null;
  try {
    const found = findKubeconfig(context);
    if (await isSameCluster(active, found)) return found;
    context.terminal.err(`warning: ${otherClusterText(active, found)}\n`);
  } catch (error) {
    context.terminal.err(`warning: cannot delete the ServiceAccount: ${describeError(error)}\n`);
  }
  return null;
}

function unconfirmed(what: string, hint: string): OperatingError {
  const message = `${what}; nothing was changed`;
  return new OperatingError({ code: 'needs-confirmation', message, hint });
}
