/**
 * Handles the old tool's DaemonSets and Deployments. `migrate run` only suspends them, which ends
 * their pods but keeps the objects, so that any host can roll back without a saved copy. `migrate
 * finish` deletes them.
 */
import type { Installation } from '../../kube-vip.ts';
import { dutiesOf, kubeVipContainer, Settings } from '../../kubernetes/kube-vip-settings.ts';
import {
  type Field,
  kindOf,
  namespaceOf,
  objectName,
  podSpecOf,
  selects,
} from '../../kubernetes/manifest.ts';
import { type MigrationDeps, refusal, waitUntil } from '../deps.ts';
import type { ClusterApi } from './api.ts';

/**
 * The key that shows a workload to be suspended. A DaemonSet gets it as a node selector, which no
 * node matches. A Deployment gets it as an annotation, which stores its former number of replicas.
 */
const marker = 'holdfast/suspended';

export async function listWorkloads(api: ClusterApi): Promise<Field[]> {
  return [
    ...(await api.list('DaemonSet', '/apis/apps/v1/daemonsets')),
    ...(await api.list('Deployment', '/apis/apps/v1/deployments')),
  ];
}

export function pathOf(workload: Field): string {
  const collection = `${kindOf(workload).toLowerCase()}s`;
  return `/apis/apps/v1/namespaces/${namespaceOf(workload)}/${collection}/${objectName(workload)}`;
}

/**
 * Whether `live`, a workload in the Kubernetes cluster, is the kube-vip that the user's file
 * describes.
 * @throws OperatingError if `live` and the file disagree on which VIP and Services kube-vip serves,
 *   because stopping `live` would then not stop exactly what is migrated
 */
export function belongsTo({ object, duties }: Installation, live: Field): boolean {
  const container = kubeVipContainer(live);
  if (container === undefined) return false;
  const settings = Settings.ofContainer(container);
  const isNamed = [kindOf, objectName, namespaceOf].every((of) => of(object) === of(live));
  if (['address', 'vip_address', 'envFrom'].some((key) => settings.lookUp(key).isIndirect))
    return isNamed;
  const actual = dutiesOf(settings);
  if (actual.join() === duties.join()) return true;
  if (!isNamed && !actual.some((duty) => duties.includes(duty))) return false;
  const [is, written] = [actual, duties].map((list) => list.join(' and '));
  throw refusal(
    `${live.file} serves ${is}, but ${object.file} describes ${written}`,
    'give the output of `kubectl get -o yaml` for that object',
  );
}

export async function podsOf(api: ClusterApi, workload: Field): Promise<Field[]> {
  const pods = await runningPods(api, namespaceOf(workload));
  return pods.filter(
    (pod) =>
      selects(workload.at('spec', 'selector'), pod) &&
      pod.at('metadata', 'ownerReferences', 0, 'name').text.startsWith(objectName(workload)),
  );
}

export function runningPods(api: ClusterApi, namespace: string): Promise<Field[]> {
  const fieldSelector = 'status.phase!=Failed,status.phase!=Succeeded';
  return api.list('Pod', `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods`, {
    fieldSelector,
  });
}

export function isSuspended(workload: Field): boolean {
  if (kindOf(workload) === 'DaemonSet') return podSpecOf(workload).at('nodeSelector', marker).isSet;
  return (
    workload.at('spec', 'replicas').value === 0 &&
    workload.at('metadata', 'annotations', marker).isSet
  );
}

export async function setSuspended(
  { printLine }: MigrationDeps,
  api: ClusterApi,
  paths: readonly string[],
  wanted: boolean,
): Promise<void> {
  for (const path of paths) {
    const workload = await api.call('GET', path);
    if (workload === null || isSuspended(workload) === wanted) continue;
    printLine(`${wanted ? 'suspending' : 'resuming'} ${workload.file} …`);
    await api.call('PATCH', path, patchFor(workload, wanted));
  }
}

function patchFor(workload: Field, suspend: boolean): object {
  if (kindOf(workload) === 'DaemonSet')
    return {
      spec: { template: { spec: { nodeSelector: { [marker]: suspend ? 'true' : null } } } },
    };
  return {
    metadata: { annotations: { [marker]: suspend ? workload.at('spec', 'replicas').text : null } },
    spec: { replicas: suspend ? 0 : Number(workload.at('metadata', 'annotations', marker).text) },
  };
}

export async function requireSuspended(api: ClusterApi, paths: readonly string[]): Promise<void> {
  for (const path of paths) {
    const workload = await api.call('GET', path);
    if (workload === null || isSuspended(workload)) continue;
    throw refusal(
      `${workload.file} is active again, and would reclaim its addresses`,
      'remove it from whatever deploys it (k3s manifests, Helm, GitOps), delete it, and retry',
    );
  }
}

export async function deleteWorkloads(
  { printLine, clock }: MigrationDeps,
  api: ClusterApi,
  paths: readonly string[],
): Promise<void> {
  await requireSuspended(api, paths);
  for (const path of paths) {
    const workload = await api.call('GET', path);
    if (workload === null) continue;
    printLine(`deleting ${workload.file} …`);
    await api.call('DELETE', path);
    await waitUntil(clock, async () => (await api.call('GET', path)) === null, {
      withinMs: 10_000,
      everyMs: 250,
      problem: () => `${workload.file} still exists`,
      hint: 'check its finalizers and whatever deploys it',
    });
  }
}
