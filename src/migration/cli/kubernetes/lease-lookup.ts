/** Finds the Lease that kube-vip uses, and the identity of this host's kube-vip in it. */
import { hostname } from 'node:os';
import type { Clock, Millis } from '../../../base/clock.ts';
import { configuredNamespace, type Installation, type LeaseName, leaseOf } from '../../kube-vip.ts';
import type { Field } from '../../kubernetes/manifest.ts';
import { leasePath } from '../../lease.ts';
import { refusal } from '../deps.ts';
import type { ClusterApi } from './api.ts';

const STALE_AFTER_MS: Millis = 5 * 60_000;

/** @throws OperatingError unless the Lease exists and may be updated */
export async function writableLease(
  clock: Clock,
  api: ClusterApi,
  installation: Installation,
  workload: Field | undefined,
): Promise<LeaseName> {
  const lease = await findLease(clock, api, installation, workload);
  const path = leasePath(lease);
  // Writing it back changes nothing, and even a conflict proves the permission.
  const { status } = await api.ask('PUT', path, (await api.call('GET', path))?.value);
  if (status === 200 || status === 409) return lease;
  throw refusal(
    `cannot update the Lease ${lease.namespace}/${lease.name} (status ${status})`,
    'nothing was changed; check --kubeconfig',
  );
}

/** The live workload supplies the namespace that Helm values and some manifests leave out. */
async function findLease(
  clock: Clock,
  api: ClusterApi,
  { settings, object }: Installation,
  workload: Field | undefined,
): Promise<LeaseName> {
  const lease = leaseOf(settings, workload ?? object);
  if ((await api.call('GET', leasePath(lease))) !== null) return lease;
  // Older versions always use `cp_namespace`.
  const older = { ...lease, namespace: configuredNamespace(settings) };
  const spec = settings.get('vip_leasename').text.includes('/')
    ? undefined
    : (await api.call('GET', leasePath(older)))?.at('spec');
  const isRenewed = clock.wallNow() - Date.parse(spec?.at('renewTime').text ?? '') < STALE_AFTER_MS;
  if (isRenewed || spec?.at('holderIdentity').text.startsWith('holdfast-')) return older;
  throw refusal(
    `kube-vip's Lease ${lease.namespace}/${lease.name} does not exist`,
    'nothing was changed; check that the file and --kubeconfig belong to the running kube-vip',
  );
}

/** Without `vip_nodename`, kube-vip takes the host name for the name of its node. */
export function identityOf(
  { settings }: Installation,
  node: string | undefined,
): string | undefined {
  const { text, isIndirect } = settings.lookUp('vip_nodename');
  return (text || (isIndirect ? node : node && hostname()))?.toLowerCase();
}
