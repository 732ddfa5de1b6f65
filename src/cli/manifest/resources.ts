/**
 * Builds the static pod and the DaemonSet of `holdfast manifest`, and the parts that the chart's
 * pods share with them. These pods give the agent the same privileges and supervision as its
 * systemd unit does. Pure.
 */
import { dirname } from 'node:path';
import type { Endpoint } from '../../config/endpoint.ts';
import { type Paths, pathsFor } from '../../config/paths.ts';
import { supervisor } from './image.ts';
import type { Expression } from './template.ts';

/** A file on each host, or the key `secret` of a Kubernetes Secret. */
export type SecretSource = { readonly file: string } | { readonly name: string };

export interface Workload {
  readonly image: string;
  /** The flags of `holdfast bootstrap`, without paths. */
  readonly bootstrapFlags: readonly string[];
  readonly secret: SecretSource;
  /** The file on each host for `bootstrap --agent-config`. */
  readonly agentConfig: string | null;
  readonly hostPaths: Paths;
  readonly http: Endpoint;
}

export interface Mount {
  readonly name: string;
  readonly mountPath: string;
  readonly readOnly?: true;
  readonly source: object;
}

/**
 * Where Cilium pins its connection tables. Every agent's pod mounts it, because a manifest may be
 * written without a cluster to ask, or before Cilium is installed. The kernel creates the directory
 * if it has eBPF, which Service VIPs need too. Mount propagation is not requested, because a pod
 * that asks for it does not start on a host whose mounts are private.
 */
export const ciliumMount: Mount = {
  name: 'bpf',
  mountPath: '/sys/fs/bpf',
  readOnly: true,
  source: hostPath('/sys/fs/bpf', 'Directory'),
};

export const labels = { 'app.kubernetes.io/name': 'holdfast' };
export const linuxNodes = { 'kubernetes.io/os': 'linux' };
const metadata = { name: 'holdfast', namespace: 'kube-system', labels };
const secretPath = '/run/bootstrap/secret';
const agentConfigPath = '/run/bootstrap-settings.yaml';
/**
 * The agent creates this file every 5 s, and the liveness probe removes it. The probe thus fails if
 * the agent has hung since the last probe. An HTTP probe of /livez is not used, because it would
 * kill a healthy agent if agent.yaml moved the HTTP port or required authentication.
 */
const watchdogFile = '/dev/shm/holdfast-alive';

export function staticPod(workload: Workload): object {
  return { apiVersion: 'v1', kind: 'Pod', metadata, spec: podSpec(workload, {}) };
}

export function daemonSet(workload: Workload): object {
  const controlPlane = { key: 'node-role.kubernetes.io/control-plane', operator: 'Exists' };
  const { host, port } = workload.http;
  const isWildcard = host === '0.0.0.0' || host === '::';
  // A rolling update proceeds only when the restarted member is part of a quorum again.
  const httpGet = { ...(!isWildcard && { host }), port, path: '/readyz' };
  const spec = {
    ...podSpec(workload, { readinessProbe: { httpGet, periodSeconds: 5, timeoutSeconds: 5 } }),
    nodeSelector: linuxNodes,
    affinity: {
      nodeAffinity: {
        requiredDuringSchedulingIgnoredDuringExecution: {
          nodeSelectorTerms: [{ matchExpressions: [controlPlane] }],
        },
      },
    },
    tolerations: [{ operator: 'Exists' }],
  };
  return {
    apiVersion: 'apps/v1',
    kind: 'DaemonSet',
    metadata,
    spec: {
      selector: { matchLabels: labels },
      minReadySeconds: 10,
      updateStrategy: { rollingUpdate: { maxUnavailable: 1, maxSurge: 0 } },
      template: { metadata: { labels }, spec },
    },
  };
}

function podSpec(workload: Workload, containerFields: object): object {
  const { image, bootstrapFlags, agentConfig } = workload;
  const settingsFlag = agentConfig === null ? [] : [`--agent-config=${agentConfigPath}`];
  const container = {
    ...agentContainer,
    image,
    imagePullPolicy: 'IfNotPresent',
    args: ['bootstrap', '--run', `--secret-file=${secretPath}`, ...bootstrapFlags, ...settingsFlag],
    env: agentEnv,
    // The container has no limits, because a throttled agent could not renew its lease in time.
    resources: { requests: { cpu: '250m', memory: '128Mi' } },
    ...containerFields,
  };
  return podWith(container, [...mountsOf(workload), ciliumMount]);
}

/** A pod spec for the agent's container, with these mounts and those that every agent needs. */
export function podWith(container: object, ownMounts: readonly Mount[]): object {
  const mounts: readonly Mount[] = [
    ...ownMounts,
    {
      name: 'sysctls',
      mountPath: '/host/proc/sys/net',
      source: hostPath('/proc/sys/net', 'Directory'),
    },
    // The pod needs only /dev/net/tun, but mounts the whole directory. That way it also starts on a
    // node without the device, and lacks only the features that use the device.
    { name: 'tun', mountPath: '/dev/net', source: hostPath('/dev/net', 'DirectoryOrCreate') },
    { name: 'tmp', mountPath: '/tmp', source: { emptyDir: {} } },
  ];
  const volumeMounts = mounts.map(({ source: _source, ...mount }) => mount);
  return {
    hostNetwork: true,
    priorityClassName: 'system-node-critical',
    // This is the number of the priority class system-node-critical. It is given here because the
    // kubelet does not look up a static pod's priority class.
    priority: 2_000_001_000,
    automountServiceAccountToken: false,
    enableServiceLinks: false,
    terminationGracePeriodSeconds: 15,
    containers: [{ ...container, volumeMounts }],
    volumes: mounts.map(({ name, source }) => ({ name, ...source })),
  };
}

export const agentEnv: readonly object[] = [
  { name: 'HOLDFAST_WATCHDOG_FILE', value: watchdogFile },
  { name: 'WATCHDOG_USEC', value: '10000000' },
  { name: 'RES_OPTIONS', value: 'timeout:2 attempts:1' },
];

export const agentContainer = {
  name: 'holdfast',
  command: [supervisor],
  securityContext: {
    capabilities: {
      drop: ['ALL'],
      add: ['NET_ADMIN', 'NET_RAW', 'BPF', 'NET_BIND_SERVICE', 'SYS_NICE'],
    },
    allowPrivilegeEscalation: false,
    readOnlyRootFilesystem: true,
    seccompProfile: { type: 'RuntimeDefault' },
  },
  // The startup probe allows a whole day, because `holdfast bootstrap` may have to wait for its
  // peers.
  startupProbe: {
    exec: { command: ['ls', watchdogFile] },
    periodSeconds: 2,
    timeoutSeconds: 10,
    failureThreshold: 43_200,
  },
  livenessProbe: {
    exec: { command: ['rm', watchdogFile] },
    periodSeconds: 10,
    timeoutSeconds: 10,
  },
  terminationMessagePolicy: 'FallbackToLogsOnError',
};

/**
 * What turns the agents' DaemonSet into one that deletes each node's keys and data. Its rollout
 * stops each agent first, and is complete once every node has been reset.
 */
export const wiping = {
  daemonSet: {
    minReadySeconds: 0,
    updateStrategy: {
      type: 'RollingUpdate',
      rollingUpdate: { maxUnavailable: '100%', maxSurge: 0 },
    },
  },
  pod: {
    serviceAccountName: 'default',
    automountServiceAccountToken: false,
    terminationGracePeriodSeconds: 1,
  },
  container: {
    command: ['sh', '-c', 'holdfast reset --yes && : >/tmp/wiped && exec sleep infinity'],
    readinessProbe: {
      exec: { command: ['ls', '/tmp/wiped'] },
      periodSeconds: 2,
      timeoutSeconds: 10,
    },
  },
};

/** The container always uses the default paths, so commands in it need no `--data-dir`. */
function mountsOf({ hostPaths, secret, agentConfig }: Workload): readonly Mount[] {
  const directory = (name: string, select: (paths: Paths) => string): Mount => ({
    name,
    mountPath: select(pathsFor(null)),
    source: hostPath(select(hostPaths), 'DirectoryOrCreate'),
  });
  return [
    directory('data', ({ dataDir }) => dataDir),
    directory('config', ({ config }) => dirname(config)),
    directory('socket', ({ socket }) => dirname(socket)),
    { name: 'secret', readOnly: true, ...secretMount(secret) },
    ...(agentConfig === null ? [] : [settingsMount(agentConfig)]),
  ];
}

function secretMount(secret: SecretSource): Omit<Mount, 'name'> {
  if ('file' in secret) return { mountPath: secretPath, source: hostPath(secret.file, 'File') };
  const source = { secret: { secretName: secret.name, defaultMode: 0o400 } };
  return { mountPath: dirname(secretPath), source };
}

function settingsMount(file: string): Mount {
  return {
    name: 'settings',
    mountPath: agentConfigPath,
    readOnly: true,
    source: hostPath(file, 'File'),
  };
}

export function hostPath(path: string | Expression, type: string): object {
  return { hostPath: { path, type } };
}
