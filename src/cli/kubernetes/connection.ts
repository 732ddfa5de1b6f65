/** The active connection to Kubernetes, and whether a kubeconfig names the same cluster. */
import { OperatingError } from '../../base/errors.ts';
import { abridged } from '../../base/words.ts';
import type { Terminal } from '../../cli-common/terminal.ts';
import type { Operations } from '../../cluster/operations.ts';
import { decodeState } from '../../cluster/state/codec.ts';
import type { KubernetesConnection, KubernetesSettings } from '../../cluster/state/kubernetes.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { projectedTokenMark } from '../../services/controller/account.ts';
import {
  accountOwner,
  listServiceClasses,
  loadKubeconfig,
  otherOwnerText,
} from '../../services/controller/setup.ts';

export interface ActiveConnection extends KubernetesConnection {
  /** The ID of this Holdfast cluster. */
  readonly clusterId: string;
  /**
   * Whether the Helm chart's voter pods have connected Holdfast to Kubernetes. If so, they would
   * undo any change that a command makes to the connection.
   */
  readonly isOfChart: boolean;
  readonly hasPools: boolean;
  /** The Services that have VIPs. */
  readonly served: readonly { readonly key: string; readonly uid: string }[];
}

const MAX_NAMED_SERVICES = 50;

export async function clusterIdOf(agent: Operations): Promise<string> {
  return (await agent.status({ linearizable: false })).cluster.id;
}

/**
 * The settings with which Holdfast is connected to Kubernetes; null if it is not. `agent` must be a
 * voter's.
 */
export async function activeConnection(agent: Operations): Promise<ActiveConnection | null> {
  const { kubernetes, services, spec } = decodeState((await agent.saveSnapshot()).state);
  if (kubernetes === undefined) return null;
  const { vips = [] } = services?.findings?.vipServices ?? {};
  return {
    ...kubernetes,
    clusterId: await clusterIdOf(agent),
    isOfChart: kubernetes.tokenHash === systemCrypto().sha256Hex(projectedTokenMark),
    hasPools: (spec.pools ?? []).length > 0,
    served: [...(services?.allocations.values() ?? []), ...vips].flatMap((vip) => vip.services),
  };
}

/**
 * Detects a kubeconfig for the wrong Kubernetes cluster, by looking there for the Services that now
 * have VIPs. If it finds none of them, it returns their names, and otherwise null. The Services'
 * UIDs identify a cluster better than its URL or CA, which can change.
 */
export async function missingServices(
  { served }: ActiveConnection,
  kubeconfig: string,
): Promise<string | null> {
  const uids = await listServiceClasses(kubeconfig);
  if (served.length === 0 || served.some(({ uid }) => uids.has(uid))) return null;
  return abridged([...new Set(served.map(({ key }) => key))]);
}

/** Whether the kubeconfig works, and is known to name the connected cluster. */
export async function isSameCluster(
  active: ActiveConnection,
  kubeconfig: string,
): Promise<boolean> {
  const uids = await listServiceClasses(kubeconfig);
  const { caCertificate, server } = (await loadKubeconfig(kubeconfig)).target;
  const hasSameCa = caCertificate.trim() === active.caCertificate.trim();
  if (hasSameCa && server === active.server) return true;
  if (active.served.some(({ uid }) => uids.has(uid))) return true;
  // An equal CA does not prove that this is the same Kubernetes cluster. Many clusters have no CA
  // of their own and use the system's trust store, so an empty CA does not count. And some clusters
  // share a CA, so it also does not count if Holdfast's ServiceAccount there belongs to another
  // Holdfast cluster.
  if (!hasSameCa || caCertificate === '') return false;
  return [undefined, active.clusterId].includes(await accountOwner(kubeconfig));
}

/**
 * The ways in which a connection with this kubeconfig and class could interrupt clients. The
 * operator must confirm them.
 *
 * `snapshot restore` gives the Holdfast cluster a new ID, so its own ServiceAccount then seems to
 * belong to another. If the kubeconfig names the Kubernetes cluster to which Holdfast is already
 * connected, another owner is therefore only reported on `terminal`.
 */
export async function connectRisks(
  terminal: Terminal,
  clusterId: string,
  active: ActiveConnection | null,
  kubeconfig: string,
  next: Pick<KubernetesSettings, 'loadBalancerClass' | 'isDefault'>,
): Promise<string[]> {
  const risks: string[] = [];
  const owner = await accountOwner(kubeconfig);
  const isKnown =
    owner === clusterId || (active !== null && (await isSameCluster(active, kubeconfig)));
  if (owner !== undefined && owner !== clusterId) {
    const text = otherOwnerText(kubeconfig);
    if (isKnown) terminal.err(`warning: ${text}; that is expected only after a restore\n`);
    else risks.push(`${text}, and this cluster would take it over`);
  } else if (!isKnown && active !== null) risks.push(otherClusterText(active, kubeconfig));
  if (active === null) return risks;
  const classes = await listServiceClasses(kubeconfig);
  const dropped = active.served.filter(({ uid }) => {
    const name = classes.get(uid);
    return name === '' ? !next.isDefault : name !== undefined && name !== next.loadBalancerClass;
  });
  const names = abridged([...new Set(dropped.map(({ key }) => key))].sort(), MAX_NAMED_SERVICES);
  if (names !== '')
    risks.push(
      `these Services would lose their VIPs, because their class is no longer served: ${names}`,
    );
  return risks;
}

export function otherOwner(kubeconfig: string, subject?: string): OperatingError {
  return new OperatingError({
    code: 'other-cluster',
    message: `${otherOwnerText(kubeconfig, subject)}; nothing was changed`,
    hint:
      'check its current context; if this cluster replaces that one, first run ' +
      '`holdfast kubernetes connect --yes`, or after a restore `holdfast kubernetes set`',
  });
}

export function otherClusterText({ server }: ActiveConnection, kubeconfig: string): string {
  return `${kubeconfig} seems to name another cluster than the connected one at ${server}`;
}
