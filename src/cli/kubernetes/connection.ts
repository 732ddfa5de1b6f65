/** The active connection to Kubernetes, and whether a kubeconfig names the same cluster. */
import { abridged } from '../../base/words.ts';
import type { Operations } from '../../cluster/operations.ts';
import { decodeState } from '../../cluster/state/codec.ts';
import type { KubernetesConnection } from '../../cluster/state/kubernetes.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { projectedTokenMark } from '../../services/controller/account.ts';
import { listServiceUids, loadKubeconfig } from '../../services/controller/setup.ts';

export interface ActiveConnection extends KubernetesConnection {
  /** The voter pods of the chart have made it, and would undo a change. */
  readonly isOfChart: boolean;
  /** The Services that have VIPs. */
  readonly served: readonly { readonly key: string; readonly uid: string }[];
}

/** Null unless connected. Needs a voter. */
export async function activeConnection(agent: Operations): Promise<ActiveConnection | null> {
  const { kubernetes, services } = decodeState((await agent.saveSnapshot()).state);
  if (kubernetes === undefined) return null;
  const { vips = [] } = services?.findings?.vipServices ?? {};
  return {
    ...kubernetes,
    isOfChart: kubernetes.tokenHash === systemCrypto().sha256Hex(projectedTokenMark),
    served: [...(services?.allocations.values() ?? []), ...vips].flatMap((vip) => vip.services),
  };
}

/**
 * The names of the Services with VIPs, if the kubeconfig's cluster has none of them; otherwise
 * null. A cluster's URL and CA can change, but the UIDs of its Services identify it.
 */
export async function missingServices(
  { served }: ActiveConnection,
  kubeconfig: string,
): Promise<string | null> {
  const uids = await listServiceUids(kubeconfig);
  if (served.length === 0 || served.some(({ uid }) => uids.has(uid))) return null;
  return abridged([...new Set(served.map(({ key }) => key))]);
}

/** Whether the kubeconfig works, and is known to name the connected cluster. */
export async function isSameCluster(
  active: ActiveConnection,
  kubeconfig: string,
): Promise<boolean> {
  const uids = await listServiceUids(kubeconfig);
  const { caCertificate, server } = (await loadKubeconfig(kubeconfig)).target;
  const hasSameCa = caCertificate.trim() === active.caCertificate.trim();
  // Many clusters use the system's trust store.
  if (hasSameCa && (caCertificate !== '' || server === active.server)) return true;
  return active.served.some(({ uid }) => uids.has(uid));
}

export function otherClusterText({ server }: ActiveConnection, kubeconfig: string): string {
  return `${kubeconfig} seems to name another cluster than the connected one at ${server}`;
}
