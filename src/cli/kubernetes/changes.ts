/** Finds out what `connect` and `add-speakers` would change, with server-side dry runs. */
import type { V1DaemonSet } from '@kubernetes/client-node';
import { sameData } from '../../base/same-data.ts';
import { diffValues } from '../../cluster/spec/diff.ts';
import type { ControllerOptions } from '../../pod/settings.ts';
import {
  type AccountObject,
  accountObjects,
  collectionPath,
} from '../../services/controller/account.ts';
import { type Api, ApiError } from '../../services/controller/client.ts';
import { accountOwner, withKubeconfig } from '../../services/controller/setup.ts';
import { flagsOf } from '../controller-flags.ts';
import type { ActiveConnection } from './connection.ts';
import { find } from './speaker-objects.ts';

export const applyQuery = 'fieldManager=holdfast&force=true';

/**
 * One line for each object that is missing, or that writing it with `method` would change. An
 * object counts as changed if the API server refuses the comparison, as it does for a user who may
 * write the object but not read it.
 */
export async function objectChanges(
  api: Api,
  method: 'PATCH' | 'APPLY',
  objects: readonly AccountObject[],
): Promise<string[]> {
  const changes: string[] = [];
  for (const object of objects) {
    const { kind, metadata } = object;
    const path = `${collectionPath(object)}/${metadata.name}`;
    const name = `${kind} ${[metadata.namespace, metadata.name].filter(Boolean).join('/')}`;
    const query = method === 'APPLY' ? `${applyQuery}&dryRun=All` : 'dryRun=All';
    try {
      const old = await find<V1DaemonSet>(api, path);
      if (old === null) changes.push(`+ ${name}`);
      else {
        const next = await api.call<V1DaemonSet>(method, `${path}?${query}`, object);
        if (!sameData(content(old), content(next))) changes.push(`~ ${name}${images(old, next)}`);
      }
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      changes.push(`~ ${name}`);
    }
  }
  return changes;
}

export interface WantedConnection {
  readonly clusterId: string;
  readonly account: ControllerOptions;
  readonly definitions: readonly AccountObject[];
}

/** How the connection that this kubeconfig would give differs from the active one. */
export function connectionChanges(
  kubeconfig: string,
  active: ActiveConnection | null,
  { clusterId, account, definitions }: WantedConnection,
): Promise<string[]> {
  return withKubeconfig(kubeconfig, 'create the ServiceAccount', async (api, target) => {
    const changes = await objectChanges(api, 'PATCH', [...definitions, ...accountObjects(account)]);
    // A ServiceAccount that was deleted and created again has no owner, and rejects the old token.
    if (changes.length === 0 && (await accountOwner(kubeconfig)) !== clusterId)
      changes.push('~ the owner of the ServiceAccount');
    if (active !== null && active.caCertificate !== target.caCertificate)
      changes.push('~ the CA of Kubernetes');
    const settings = (
      options: ControllerOptions,
      { server, serverName }: typeof target,
    ): object => ({
      server,
      ...(serverName !== '' && { serverName }),
      ...flagsOf(options),
    });
    const before = active === null ? undefined : settings(active, active);
    return [...changes, ...diffValues('controller', before, settings(account, target))];
  });
}

/** Leaves out what Kubernetes changes by itself. */
function content({ metadata, status: _status, ...rest }: V1DaemonSet): object {
  return { ...rest, labels: metadata?.labels ?? {}, annotations: metadata?.annotations ?? {} };
}

function images(...versions: readonly V1DaemonSet[]): string {
  const [old, next] = versions.map(({ spec }) => spec?.template?.spec?.containers[0]?.image);
  return old === next ? '' : `: ${old} → ${next}`;
}

export function changesText(changes: readonly string[]): string {
  return changes.length === 0 ? 'nothing to change\n' : `${changes.join('\n')}\n`;
}
