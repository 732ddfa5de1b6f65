/** What `add-speakers` and `remove-speakers` share: the objects, and waiting for a rollout. */

import type { CoreV1Event, V1DaemonSet, V1Pod, V1Secret } from '@kubernetes/client-node';
import { type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { printable } from '../../base/words.ts';
import { type Context, type OutputOptions, withAgent } from '../../cli-common/context.ts';
import { matchingValue } from '../../cli-common/values.ts';
import type { Operations } from '../../cluster/operations.ts';
import { isInvitation, type SecretName, secretOf } from '../../cluster/state/invitation.ts';
import { type AccountObject, accountOf, clusterIdKey } from '../../services/controller/account.ts';
import { type Api, ApiError } from '../../services/controller/client.ts';
import { mirror } from '../../services/controller/reflector.ts';
import { accountOwner } from '../../services/controller/setup.ts';
import {
  activeConnection,
  clusterIdOf,
  isSameCluster,
  otherClusterText,
  otherOwner,
} from './connection.ts';
import { joinSecretOf } from './speaker-values.ts';

export interface SpeakerPlace extends OutputOptions {
  readonly namespace?: string;
  readonly kubeconfig?: string;
  readonly yes?: boolean;
  readonly timeout: string;
}

export interface Rollout {
  readonly ready: number;
  readonly desired: number;
  readonly isDone: boolean;
  /** Says why Kubernetes refuses to create a pod; null if it does not. */
  readonly refusal: string | null;
}

export const speakerName = 'holdfast-speaker';
export const refusalHint = 'change the admission policy or quota so that it allows these pods';
const retriedKey = 'holdfast.io/retried-at';
const POLL_MS: Millis = 1_000;
const namespacePattern = /^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/;

function namespaceValue(text: string): string {
  return matchingValue('--namespace', text, namespacePattern, 'a namespace name');
}

/** Without `--namespace`, this is where the last `add-speakers` has put the pods. */
export async function speakerNamespace(context: Context, options: SpeakerPlace): Promise<string> {
  if (options.namespace !== undefined) return namespaceValue(options.namespace);
  const tokens = await withAgent(context, options, (agent) => agent.listTokens());
  const newest = tokens.findLast(isInvitation);
  return (newest && secretOf(newest)?.namespace) ?? 'holdfast-system';
}

export function daemonSetPath(namespace: string): string {
  return `/apis/apps/v1/namespaces/${namespace}/daemonsets/${speakerName}`;
}

/**
 * The Role and RoleBinding that let the controller renew the speakers' join token in this Secret.
 */
export function renewalGrant({ namespace, name }: SecretName): readonly AccountObject[] {
  const rule = { apiGroups: [''], resources: ['secrets'], resourceNames: [name], verbs: ['patch'] };
  const apiGroup = 'rbac.authorization.k8s.io';
  const common = {
    apiVersion: `${apiGroup}/v1`,
    metadata: { name: 'holdfast-renewal', namespace },
  };
  const roleRef = { apiGroup, kind: 'Role', name: common.metadata.name };
  const subjects = [{ kind: 'ServiceAccount', ...accountOf('') }];
  return [
    { ...common, kind: 'Role', rules: [rule] },
    { ...common, kind: 'RoleBinding', roleRef, subjects },
  ];
}

/** Null if it does not exist. */
export function find<T>(api: Api, path: string): Promise<T | null> {
  return api.call<T>('GET', path).catch((error: unknown) => {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  });
}

/**
 * The speakers' DaemonSet; null if there is none.
 *
 * @throws OperatingError if Helm has installed it
 */
export async function findDaemonSet(api: Api, namespace: string): Promise<V1DaemonSet | null> {
  const existing = await find<V1DaemonSet>(api, daemonSetPath(namespace));
  if (existing?.metadata?.annotations?.['meta.helm.sh/release-name'] === undefined) return existing;
  throw new OperatingError({
    code: 'owned-by-helm',
    message: `the DaemonSet ${speakerName} belongs to a Helm release; nothing was changed`,
    hint: 'change it with `helm upgrade`',
  });
}

/**
 * Throws if the kubeconfig names another Kubernetes cluster than the connected one. Otherwise
 * returns whether Holdfast is connected at all.
 */
export async function refuseOtherCluster(agent: Operations, kubeconfig: string): Promise<boolean> {
  const active = await activeConnection(agent);
  if (active === null || (await isSameCluster(active, kubeconfig))) return active !== null;
  throw new OperatingError({
    code: 'other-cluster',
    message: `${otherClusterText(active, kubeconfig)}; nothing was changed`,
    hint: 'check its current context, or pass the one that you connected with as --kubeconfig',
  });
}

/** Whether the pods join this Holdfast cluster; null if nothing says which one they join. */
export async function areOwnSpeakers(
  agent: Operations,
  api: Api,
  namespace: string,
  daemonSet: V1DaemonSet | null,
): Promise<boolean | null> {
  const name = encodeURIComponent(joinSecretOf(daemonSet) ?? speakerName);
  const secret = await find<V1Secret>(api, `/api/v1/namespaces/${namespace}/secrets/${name}`);
  const read = (key: string): string =>
    Buffer.from(secret?.data?.[key] ?? '', 'base64')
      .toString()
      .trim();
  const clusterId = read('clusterId') || daemonSet?.metadata?.annotations?.[clusterIdKey];
  if (clusterId === (await clusterIdOf(agent))) return true;
  // The cluster ID is missing or differs, but the speakers may still be ours: a Secret that was
  // written by hand need not have the ID, and `holdfast snapshot restore` gives a cluster a new
  // one. So the CA hash decides, if the Secret has one.
  if (read('caHash') !== '') return read('caHash') === (await agent.caStatus()).caHash;
  return clusterId ? false : null;
}

/**
 * Throws if the speaker pods were set up for another Holdfast cluster, unless our cluster has
 * replaced that cluster, as after a rebuild. Our cluster counts as the replacement if it now owns
 * the controller's ServiceAccount, which `kubernetes connect` takes over. It may then take over the
 * speakers too.
 */
export async function refuseOtherSpeakers(
  agent: Operations,
  api: Api,
  kubeconfig: string,
  daemonSet: V1DaemonSet,
): Promise<void> {
  const areOwn = await areOwnSpeakers(agent, api, daemonSet.metadata?.namespace ?? '', daemonSet);
  if (areOwn === true) return;
  const owner = await accountOwner(kubeconfig);
  if (owner === (await clusterIdOf(agent))) return;
  // A ServiceAccount that was created by Holdfast 0.7.0 or earlier names no owner. It counts as
  // ours if our cluster is connected to Kubernetes, because `refuseOtherCluster` has then checked
  // that the kubeconfig names the connected Kubernetes cluster.
  if (owner === undefined && (await agent.kubernetesStatus()).connected) return;
  throw otherOwner(kubeconfig, 'the speakers');
}

/**
 * Waits until the DaemonSet's pods are updated and ready, or until the timeout. A failed poll is
 * repeated, because Kubernetes goes on with the rollout regardless.
 *
 * If Kubernetes refuses to create a pod, the reason is printed at once. The wait goes on, because a
 * refusal can end by itself, as when an admission webhook was only restarting.
 *
 * The operator may have ended a refusal just before this command. Kubernetes would notice that only
 * at its next attempt, up to 17 minutes later, so a missing pod first makes it try again.
 */
export async function untilRolledOut(
  { clock, terminal }: Context,
  api: Api,
  { namespace, timeoutMs }: { readonly namespace: string; readonly timeoutMs: Millis },
  progress: (done: number, desired: number) => string,
): Promise<Rollout> {
  const deadline = clock.now() + timeoutMs;
  const refusals = new Set<string>();
  let hasRetried = false;
  for (let shown = ''; ; await sleep(clock, POLL_MS)) {
    const found = await api.call<V1DaemonSet>('GET', daemonSetPath(namespace)).catch((error) => {
      if (clock.now() >= deadline) throw error;
      return null;
    });
    if (found === null) continue;
    const { metadata, status } = found;
    const [ready, desired] = [status?.numberReady ?? 0, status?.desiredNumberScheduled ?? 0];
    const updated = status?.updatedNumberScheduled ?? 0;
    const isCurrent = status?.observedGeneration === metadata?.generation;
    const isDone = isCurrent && ready === desired && updated === desired;
    const refusal = await refusalOf(api, namespace, found);
    if (isDone || clock.now() >= deadline) return { ready, desired, isDone, refusal };
    if (!hasRetried && lacksPod(found)) {
      hasRetried = true;
      // Any change of the DaemonSet causes an attempt. An annotation restarts no pod.
      const retry = { metadata: { annotations: { [retriedKey]: `${clock.wallNow()}` } } };
      await api.call('PATCH', daemonSetPath(namespace), retry).catch(() => null);
    } else if (refusal !== null && !refusals.has(refusal)) {
      refusals.add(refusal);
      terminal.err(`warning: ${refusal}\n`);
    }
    const line = `${progress(Math.min(ready, updated), desired)} …\n`;
    if (isCurrent && line !== shown) terminal.err(line);
    if (isCurrent) shown = line;
  }
}

function lacksPod({ status }: V1DaemonSet): boolean {
  return status !== undefined && status.currentNumberScheduled < status.desiredNumberScheduled;
}

/**
 * The reason in the DaemonSet's latest `FailedCreate` Event. Events stay for an hour, so an Event
 * counts only while a pod is missing, and only if no pod has been created since.
 */
async function refusalOf(
  api: Api,
  namespace: string,
  daemonSet: V1DaemonSet,
): Promise<string | null> {
  if (!lacksPod(daemonSet)) return null;
  const events = await mirror(api, {
    path: `/api/v1/namespaces/${namespace}/events`,
    query: { fieldSelector: `involvedObject.uid=${daemonSet.metadata?.uid}` },
    summarize: (event: CoreV1Event) => event,
  }).catch(() => null);
  const timeOf = ({ lastTimestamp }: CoreV1Event): number => Date.parse(`${lastTimestamp}`) || 0;
  const newestFirst = [...(events?.items.values() ?? [])].sort((a, b) => timeOf(b) - timeOf(a));
  const failed = newestFirst.find(({ reason }) => reason === 'FailedCreate');
  const created = newestFirst.find(({ reason }) => reason === 'SuccessfulCreate');
  if (failed === undefined || (created && timeOf(created) > timeOf(failed))) return null;
  // Each attempt has another random pod name, which would make the same reason look new.
  const reason = (failed.message ?? '').replace(/^.*?Error creating: (pods "[^"]*" is )?/, '');
  return `Kubernetes cannot create a speaker's pod: ${printable(reason, 1_000)}`;
}

export async function speakerPods(api: Api, namespace: string): Promise<V1Pod[]> {
  const labelSelector = 'app.kubernetes.io/name=holdfast,app.kubernetes.io/component=speaker';
  const path = `/api/v1/namespaces/${namespace}/pods`;
  const pods = await mirror(api, { path, query: { labelSelector }, summarize: (it: V1Pod) => it });
  return [...pods.items.values()];
}

/** Why the first waiting container does not run, such as a failed image pull. */
export async function waitingReason(api: Api, namespace: string): Promise<string> {
  for (const { spec, status } of await speakerPods(api, namespace)) {
    const { reason, message = '' } = status?.containerStatuses?.[0]?.state?.waiting ?? {};
    if (reason !== undefined) return printable(`; on ${spec?.nodeName}: ${reason} ${message}`, 300);
  }
  return '';
}
