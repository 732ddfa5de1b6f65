/**
 * Reads the chart's values back from the speakers' DaemonSet, so that an upgrade keeps them. The
 * inverse of `manifest/installation.ts`, without the image's name. Pure.
 */

import type { V1Container, V1DaemonSet } from '@kubernetes/client-node';
import { isRecord } from '../../base/json.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { checkedValues } from '../manifest/documents.ts';
import { agentConfigKey } from '../manifest/installation.ts';
import { agentContainer, wiping } from '../manifest/resources.ts';
import { type Values, valuesSchema } from '../manifest/values.ts';

/**
 * The annotation on the DaemonSet that names the speakers' Secret. The name is normally read from
 * the pods' flag `--join-secret`. But `remove-speakers` replaces the pods with ones that lack this
 * flag, so it keeps the name in this annotation.
 */
export const joinSecretKey = 'holdfast.io/join-secret';

export function joinSecretOf(daemonSet: V1DaemonSet | null): string | undefined {
  const flag = flagOf(containerOf(daemonSet), 'join-secret');
  return flag ?? daemonSet?.metadata?.annotations?.[joinSecretKey];
}

export function isWiping(daemonSet: V1DaemonSet | null): boolean {
  return containerOf(daemonSet)?.command?.[0] === wiping.container.command[0];
}

/**
 * The values of the running speakers, with the changes of a values file.
 *
 * @param changes the file's content; undefined without a file
 */
export function changedValues(daemonSet: V1DaemonSet, changes: unknown): Values {
  const running = runningValues(daemonSet);
  if (changes !== undefined)
    return checkedValues(overlaid(running, changes, valuesSchema.parse({})), '--values');
  if (running !== undefined) return running;
  throw new UsageError(
    "the running speakers have settings that the chart's values cannot express; pass --values",
  );
}

/**
 * Replaces each value that `changes` names. A value that is a mapping is replaced whole: merging a
 * new `speakers.nodeSelector` into the old one would select too few nodes. The exception is
 * `agentConfig`, whose keys are settings of their own. A blank value gets its default again.
 *
 * @param defaults tells a group of values, which has keys here, from a single value; null within
 *   `agentConfig`
 */
function overlaid(running: unknown, changes: unknown, defaults: unknown): unknown {
  const isGroup = defaults === null || (isRecord(defaults) && Object.keys(defaults).length > 0);
  if (!isGroup || !isRecord(running) || !isRecord(changes)) return changes;
  const changed = Object.entries(changes).map(([key, child]) => {
    const own = isRecord(defaults) && key !== 'agentConfig' ? defaults[key] : null;
    return [key, overlaid(running[key], child, own)] as const;
  });
  const entries = Object.entries({ ...running, ...Object.fromEntries(changed) });
  return Object.fromEntries(entries.filter(([, child]) => child !== null));
}

/** Undefined if the DaemonSet has been edited in a way that no values express. */
function runningValues(daemonSet: V1DaemonSet): Values | undefined {
  try {
    return valuesSchema.parse(uncheckedValues(daemonSet));
  } catch {
    return undefined;
  }
}

/**
 * The values that the DaemonSet shows, before validation. A value that is undefined here gets its
 * default.
 */
function uncheckedValues(daemonSet: V1DaemonSet): object {
  const { template, updateStrategy } = daemonSet.spec ?? {};
  const { metadata, spec: pod } = template ?? {};
  const container = containerOf(daemonSet);
  const variable = (name: string): string | undefined =>
    container?.env?.find((it) => it.name === name)?.value;
  const { [agentConfigKey]: agentConfig = '{}', ...podAnnotations } = metadata?.annotations ?? {};
  const address = flagOf(container, 'http-listen')?.replace(/:\d+$/, '') ?? '127.0.0.1';
  const { requests: { cpu, memory, ...requests } = {}, ...resources } = container?.resources ?? {};
  return {
    image: { pullPolicy: container?.imagePullPolicy, pullSecrets: pod?.imagePullSecrets },
    voters: { nodeLabel: flagOf(container, 'voter-selector') },
    speakers: {
      nodeSelector: pod?.nodeSelector,
      tolerations: pod?.tolerations ?? [],
      updateStrategy,
      joinSecret: joinSecretOf(daemonSet),
    },
    metrics: {
      ...(address !== '127.0.0.1' && { enabled: true, address }),
      port: container?.ports?.[0]?.containerPort,
    },
    apiServer: {
      host: variable('KUBERNETES_SERVICE_HOST'),
      port: Number(variable('KUBERNETES_SERVICE_PORT')) || undefined,
    },
    port: Number(flagOf(container, 'port')) || undefined,
    interface: flagOf(container, 'interface'),
    dataDir: pod?.volumes?.find(({ name }) => name === 'data')?.hostPath?.path,
    agentConfig: JSON.parse(agentConfig),
    podLabels: metadata?.labels,
    podAnnotations,
    podSecurityContext: pod?.securityContext,
    securityContext: container?.securityContext,
    requests: { cpu, memory },
    resources: { ...resources, ...(Object.keys(requests).length > 0 && { requests }) },
  };
}

function containerOf(daemonSet: V1DaemonSet | null): V1Container | undefined {
  return daemonSet?.spec?.template.spec?.containers.find(
    ({ name }) => name === agentContainer.name,
  );
}

function flagOf(container: V1Container | undefined, name: string): string | undefined {
  const prefix = `--${name}=`;
  return container?.args?.find((it) => it.startsWith(prefix))?.slice(prefix.length);
}
