/**
 * `holdfast kubernetes remove-speakers`: undoes `add-speakers`, and also deletes the speakers' keys
 * from the workers. For that, it changes the speakers' DaemonSet to replace each agent with a pod
 * that resets its node. The DaemonSet is deleted last, so after any failure a repeated command
 * finds it and can continue.
 */

import type { V1DaemonSet } from '@kubernetes/client-node';
import { OperatingError } from '../../base/errors.ts';
import { count } from '../../base/words.ts';
import { type Context, print, withAgent } from '../../cli-common/context.ts';
import { unconfirmed } from '../../cli-common/terminal.ts';
import { durationValue } from '../../cli-common/values.ts';
import type { Operations } from '../../cluster/operations.ts';
import { isInvitation } from '../../cluster/state/invitation.ts';
import type { AccountObject } from '../../services/controller/account.ts';
import type { Api } from '../../services/controller/client.ts';
import { deleteObjects, ownedBy, withKubeconfig } from '../../services/controller/setup.ts';
import { installation } from '../manifest/installation.ts';
import { wiping } from '../manifest/resources.ts';
import { render } from '../manifest/template.ts';
import { valuesSchema } from '../manifest/values.ts';
import { clusterIdOf } from './connection.ts';
import { findKubeconfig } from './kubeconfig.ts';
import {
  daemonSetPath,
  findDaemonSet,
  refusalHint,
  refuseOtherCluster,
  refuseOtherSpeakers,
  renewalGrant,
  type SpeakerPlace,
  speakerName,
  speakerNamespace,
  speakerPods,
  untilRolledOut,
  waitingReason,
} from './speaker-objects.ts';
import { joinSecretKey, joinSecretOf } from './speaker-values.ts';

export async function removeSpeakers(context: Context, options: SpeakerPlace): Promise<void> {
  const timeoutMs = durationValue('--timeout', options.timeout);
  const namespace = await speakerNamespace(context, options);
  const kubeconfig = options.kubeconfig ?? findKubeconfig(context);
  const removed = await withKubeconfig(kubeconfig, 'remove the speakers', async (api) => {
    await withAgent(context, options, (agent) => refuseOtherCluster(agent, kubeconfig));
    const daemonSet = await findDaemonSet(api, namespace);
    if (daemonSet === null) return null;
    await withAgent(context, options, async (agent) => {
      await refuseOtherSpeakers(agent, api, kubeconfig, daemonSet);
      const speakers = count(daemonSet.status?.desiredNumberScheduled ?? 0, 'speaker');
      if (!options.yes)
        throw unconfirmed(`${speakers} would release their VIPs and lose their keys`);
      // The Secret that names the speakers' Holdfast cluster is deleted below. The cluster's ID is
      // therefore noted on the DaemonSet, where a repeated command can still find it.
      await api.call('PATCH', daemonSetPath(namespace), ownedBy(await clusterIdOf(agent)));
    });

    const secret = { namespace, name: joinSecretOf(daemonSet) ?? speakerName };
    const release = { namespace, values: valuesSchema.parse({}) };
    const objects = render(installation({}).speakers, release) as readonly AccountObject[];
    const { workloads = [], grants = [] } = Object.groupBy(objects, ({ kind }) =>
      kind === 'DaemonSet' ? 'workloads' : 'grants',
    );
    // The ServiceAccount is deleted first. The pods take that as a sign of an uninstall, and stop
    // at once instead of waiting for each other (`holdfast pre-stop`).
    const stored = { apiVersion: 'v1', kind: 'Secret', metadata: secret };
    await deleteObjects(api, [...renewalGrant(secret), ...grants, stored]);
    await startWiping(api, namespace, daemonSet, secret.name);
    const progress = (done: number, all: number): string => `resetting workers: ${done} of ${all}`;
    const { isDone, refusal } = await untilRolledOut(
      context,
      api,
      { namespace, timeoutMs },
      progress,
    );
    if (refusal !== null) throw notWiped(`; ${refusal}`, refusalHint);
    if (!isDone) throw notWiped(await waitingReason(api, namespace));

    const nodes = (await speakerPods(api, namespace)).map(({ spec }) => spec?.nodeName);
    const names = await withAgent(context, options, (agent) => removeMembers(agent, nodes));
    await deleteObjects(api, workloads);
    return names;
  });
  const text =
    removed === null
      ? `there is no DaemonSet ${speakerName} in the namespace ${namespace}\n`
      : `removed ${count(removed.length, 'speaker')}, with their keys and data.\n` +
        `If you keep nothing else there: kubectl delete namespace ${namespace}\n`;
  print(context, options, { namespace, removed: removed ?? [] }, text);
}

/**
 * Replaces the agents with pods that delete each node's keys and data. The DaemonSet keeps its
 * image, its volumes and its choice of nodes. In a merge patch, null deletes a field.
 */
async function startWiping(
  api: Api,
  namespace: string,
  { spec }: V1DaemonSet,
  secretName: string,
): Promise<void> {
  const { args, startupProbe, livenessProbe, lifecycle, ...kept } =
    spec?.template.spec?.containers[0] ?? {};
  const pod = { ...wiping.pod, containers: [{ ...kept, ...wiping.container }] };
  await api.call('PATCH', daemonSetPath(namespace), {
    metadata: { annotations: { [joinSecretKey]: secretName } },
    spec: { ...wiping.daemonSet, template: { spec: pod } },
  });
}

/**
 * Revokes the pods' join tokens, and removes the speakers that ran as pods on `nodes`. Such a
 * speaker has the name of its Node. Speakers that run under systemd stay.
 */
async function removeMembers(agent: Operations, nodes: readonly unknown[]): Promise<string[]> {
  for (const { id } of (await agent.listTokens()).filter(isInvitation)) await agent.revokeToken(id);
  const { members } = await agent.status({ linearizable: true });
  const names = members.flatMap(({ name, role }) =>
    role === 'speaker' && nodes.includes(name) ? name : [],
  );
  for (const name of names) await agent.removeMember({ name, force: false });
  return names;
}

function notWiped(
  reason: string,
  remedy = 'start the workers that are off, or delete their Nodes',
): OperatingError {
  return new OperatingError({
    code: 'not-ready',
    message: `not all workers are reset yet${reason}`,
    hint: `${remedy}, and then repeat this command`,
  });
}
