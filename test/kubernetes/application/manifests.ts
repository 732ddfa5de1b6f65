/**
 * The objects of an ordinary application: client → VIP → Traefik → `app` → CoreDNS and `backend`.
 * Traefik balances and retries as it does by default. Nothing here contacts a host outside the lab.
 */
import { defaultImage } from '../../../src/cli/manifest/image.ts';

export const HTTP_PORT = 8080;
/** Traefik's Services: one with the default policy, and one with `Local`, which is spread. */
export const ingressServices = ['traefik', 'traefik-local'] as const;
/** A third one, whose VIP stays on a node that survives. */
export const steadyService = 'traefik-steady';
/** More of the backend's ports, so that open connections share no pool in Traefik with new ones. */
export const openServices = {
  http1: { name: 'open-http1', clusterIP: '10.96.0.21', port: HTTP_PORT + 1, scheme: 'http' },
  http2: { name: 'open-http2', clusterIP: '10.96.0.22', port: HTTP_PORT + 2, scheme: 'h2c' },
} as const;

/** As kubeadm's, without an upstream server. */
export const corefile = `.:53 {
  errors
  ready
  kubernetes cluster.local {
    ttl 30
  }
  loadbalance
}
`;

export interface Site {
  /** Has the programs and the Corefile on every node. */
  readonly directory: string;
  readonly apiServer: string;
  readonly steadyVip: string;
}

export interface Workload {
  readonly name: string;
  readonly namespace: string;
  /** Each runs one pod. */
  readonly nodes: readonly string[];
  readonly command: readonly string[];
  /** Passes only once the pod can serve, so that none is ready too early after a reboot. */
  readonly probe: { readonly port: number; readonly path: string };
}

export const workers = ['n2', 'n3', 'n4'] as const;
const server = ['/usr/lib/holdfast/bin/node', '/programs/server-pod.mjs', `${HTTP_PORT}`];

const coredns: Workload = {
  name: 'coredns',
  namespace: 'kube-system',
  nodes: ['n1', 'n4'],
  command: ['/programs/coredns', '-conf', '/programs/Corefile'],
  probe: { port: 8181, path: '/ready' },
};
const backend: Workload = {
  name: 'backend',
  namespace: 'default',
  nodes: workers,
  command: server,
  probe: { port: HTTP_PORT, path: '/ready' },
};
const app: Workload = {
  ...backend,
  name: 'app',
  command: [...server, backend.name],
  probe: { port: HTTP_PORT, path: '/' },
};
const traefik: Workload = {
  ...backend,
  name: 'traefik',
  namespace: 'traefik',
  command: [
    '/programs/traefik',
    '--global.checkNewVersion=false',
    '--global.sendAnonymousUsage=false',
    '--providers.kubernetesIngress',
    `--entryPoints.web.address=:${HTTP_PORT}`,
    '--accessLog',
  ],
};

export const workloads: readonly Workload[] = [traefik, app, backend, coredns];

function deployment({ name, namespace, nodes, command, probe }: Workload, site: Site): object {
  const labels = { app: name };
  const key = 'kubernetes.io/hostname';
  const required = 'requiredDuringSchedulingIgnoredDuringExecution';
  const nodeSelectorTerms = [{ matchExpressions: [{ key, operator: 'In', values: nodes }] }];
  const container = {
    name,
    image: defaultImage,
    command,
    env: [
      { name: 'NODE', valueFrom: { fieldRef: { fieldPath: 'spec.nodeName' } } },
      // After a boot, a pod that dials the API's cluster IP before kube-proxy runs waits for 30 s.
      { name: 'KUBERNETES_SERVICE_HOST', value: site.apiServer },
      { name: 'KUBERNETES_SERVICE_PORT', value: '6443' },
      // By default, two unanswered look-ups would block all others of a Node.js process.
      { name: 'UV_THREADPOOL_SIZE', value: '128' },
    ],
    resources: { requests: { cpu: '100m' } },
    volumeMounts: [{ name: 'programs', mountPath: '/programs', readOnly: true }],
    startupProbe: { httpGet: probe, periodSeconds: 1, failureThreshold: 300 },
  };
  const pod = {
    affinity: {
      nodeAffinity: { [required]: { nodeSelectorTerms } },
      podAntiAffinity: {
        [required]: [{ topologyKey: key, labelSelector: { matchLabels: labels } }],
      },
    },
    tolerations: [{ key: 'node-role.kubernetes.io/control-plane' }],
    containers: [container],
    volumes: [{ name: 'programs', hostPath: { path: site.directory } }],
  };
  const template = { metadata: { labels }, spec: pod };
  const spec = { replicas: nodes.length, selector: { matchLabels: labels }, template };
  return { apiVersion: 'apps/v1', kind: 'Deployment', metadata: { name, namespace }, spec };
}

function service(
  { name: app, namespace }: Workload,
  fields: object = {},
  name = app,
  annotations: object = {},
): object {
  const spec = { selector: { app }, ports: [{ port: 80, targetPort: HTTP_PORT }], ...fields };
  return { apiVersion: 'v1', kind: 'Service', metadata: { name, namespace, annotations }, spec };
}

function readAccess({ name, namespace }: Workload, others: readonly string[]): readonly object[] {
  const apiGroup = 'rbac.authorization.k8s.io';
  const common = { apiVersion: `${apiGroup}/v1`, metadata: { name } };
  const rule = {
    apiGroups: ['', 'discovery.k8s.io', 'networking.k8s.io'],
    resources: ['services', 'endpoints', 'endpointslices', 'namespaces', 'pods', ...others],
    verbs: ['get', 'list', 'watch'],
  };
  const roleRef = { apiGroup, kind: 'ClusterRole', name };
  const subjects = [{ kind: 'ServiceAccount', name: 'default', namespace }];
  return [
    { ...common, kind: 'ClusterRole', rules: [rule] },
    { ...common, kind: 'ClusterRoleBinding', roleRef, subjects },
  ];
}

export function manifests(site: Site): string {
  const ports = ['UDP', 'TCP'].map((it) => ({ name: it.toLowerCase(), port: 53, protocol: it }));
  const open = Object.values(openServices);
  const paths = [app, ...open].map(({ name }) => ({
    path: name === app.name ? '/' : `/${name}`,
    pathType: 'Prefix',
    backend: { service: { name, port: { number: 80 } } },
  }));
  const items = [
    { apiVersion: 'v1', kind: 'Namespace', metadata: { name: traefik.namespace } },
    ...readAccess(coredns, []),
    ...readAccess(traefik, ['nodes', 'secrets', 'configmaps', 'ingresses', 'ingressclasses']),
    service(coredns, { clusterIP: '10.96.0.10', ports }),
    service(backend),
    service(app),
    service(traefik, { type: 'LoadBalancer' }, ingressServices[0]),
    service(traefik, { type: 'LoadBalancer', externalTrafficPolicy: 'Local' }, ingressServices[1]),
    {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name: 'steady' },
      spec: {
        addresses: [`${site.steadyVip}/32`],
        autoAssign: false,
        nodeSelectors: [{ matchLabels: { 'kubernetes.io/hostname': 'n2' } }],
      },
    },
    service(traefik, { type: 'LoadBalancer' }, steadyService, { 'holdfast/pool': 'steady' }),
    ...open.map(({ name, clusterIP, port, scheme }) =>
      service(backend, { clusterIP, ports: [{ port: 80, targetPort: port }] }, name, {
        'traefik.ingress.kubernetes.io/service.serversscheme': scheme,
      }),
    ),
    {
      apiVersion: 'networking.k8s.io/v1',
      kind: 'Ingress',
      metadata: { name: app.name },
      spec: { rules: [{ http: { paths } }] },
    },
    ...workloads.map((workload) => deployment(workload, site)),
  ];
  return JSON.stringify({ apiVersion: 'v1', kind: 'List', items });
}
