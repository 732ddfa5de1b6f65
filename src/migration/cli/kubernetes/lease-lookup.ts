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
  // Test the permission by writing the Lease back unchanged. A conflict (409) also counts as
  // success, because the API server checks permission before it checks for conflicts.
  const { status } = await api.ask('PUT', path, (await api.call('GET', path))?.value);
  if (status === 200 || status === 409) return lease;
  throw refusal(
    `cannot update the Lease ${lease.namespace}/${lease.name} (status ${status})`,
    'nothing was changed; check --kubeconfig',
  );
}

/**
 * Finds kube-vip's Lease. Helm values and some manifests leave out the namespace, so it is taken
 * from `workload`, kube-vip's object in the cluster, if there is one.
 */
async function findLease(
  clock: Clock,
  api: ClusterApi,
  { settings, object }: Installation,
  workload: Field | undefined,
): Promise<LeaseName> {
  const lease = leaseOf(settings, workload ?? object);
  if ((await api.call('GET', leasePath(lease))) !== null) return lease;
  // Also look where older versions of kube-vip keep the Lease, which is always the namespace in
  // their setting `cp_namespace`.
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

/**
 * The name under which this host's kube-vip holds the Lease. It is the setting `vip_nodename`, and
 * without that setting, the host name.
 */
export function identityOf(
  { settings }: Installation,
  node: string | undefined,
): string | undefined {
  const { text, isIndirect } = settings.lookUp('vip_nodename');
  return (text || (isIndirect ? node : node && hostname()))?.toLowerCase();
}
