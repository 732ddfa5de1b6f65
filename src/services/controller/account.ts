/** The ServiceAccounts of the controller and the health checks: their objects and tokens. */
import type { AuthenticationV1TokenRequest, V1PolicyRule } from '@kubernetes/client-node';
import type { KubernetesSettings } from '../../cluster/state/kubernetes.ts';
import { resourceRules } from '../resources/kinds.ts';
import { ciliumConfigName } from './cilium.ts';
import type { Api } from './client.ts';

const name = 'holdfast';
const namespace = 'kube-system';
export const holdNamespace = 'holdfast-drain';
const rbac = 'rbac.authorization.k8s.io';
/**
 * The lifetime of a token. A cluster that is off for longer than this cannot renew its tokens, and
 * needs `holdfast kubernetes connect` again.
 */
const TOKEN_SECONDS = 90 * 24 * 3_600;

/** The health checks' account. It has no role, because every user may read /readyz. */
export const probeAccount: Account = { namespace, name: 'holdfast-probe' };

/** A name in the certificate of every API server, whatever its address. */
export const apiServerName = 'kubernetes.default.svc';

/**
 * A voter that runs as a pod uses the token that Kubernetes mounts into the pod. It stores this
 * placeholder where other voters store their token. The placeholder is not a credential.
 */
export const projectedTokenMark = 'projected';

/**
 * The key under which the ServiceAccount and the speakers' DaemonSet record the ID of the Holdfast
 * cluster that uses them.
 */
export const clusterIdKey = 'holdfast.io/cluster-id';
export const accountPath = `/api/v1/namespaces/${namespace}/serviceaccounts/${name}`;

export interface AccountObject {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly labels?: Readonly<Record<string, string>>;
  };
  readonly [field: string]: unknown;
}

function grant(
  kind: 'Role' | 'ClusterRole',
  rules: readonly V1PolicyRule[],
  scope = namespace,
): AccountObject[] {
  const apiVersion = `${rbac}/v1`;
  const metadata = kind === 'Role' ? { name, namespace: scope } : { name };
  const roleRef = { apiGroup: rbac, kind, name };
  const subjects = [{ kind: 'ServiceAccount', name, namespace }];
  return [
    { apiVersion, kind, metadata, rules },
    { apiVersion, kind: `${kind}Binding`, metadata, roleRef, subjects },
  ];
}

const serviceAccount: AccountObject = {
  apiVersion: 'v1',
  kind: 'ServiceAccount',
  metadata: { name, namespace },
  automountServiceAccountToken: false,
};

/**
 * The objects that `--hold-drain` needs for its pods, which make `kubectl drain` wait. The
 * namespace's Pod Security level denies those pods any access to the host.
 */
export const holdObjects: readonly AccountObject[] = [
  {
    apiVersion: 'v1',
    kind: 'Namespace',
    metadata: {
      name: holdNamespace,
      labels: { 'pod-security.kubernetes.io/enforce': 'restricted' },
    },
  },
  // Create the ServiceAccount `default` ourselves. Kubernetes refuses pods until their namespace
  // has it, and would create it only a moment after the namespace, so the first pods could fail.
  { ...serviceAccount, metadata: { name: 'default', namespace: holdNamespace } },
  ...grant(
    'Role',
    [{ apiGroups: [''], resources: ['pods'], verbs: ['list', 'create', 'patch'] }],
    holdNamespace,
  ),
];

export type AccountOptions = Pick<KubernetesSettings, 'marksDeadPods' | 'drainHoldImage'>;

export function accountObjects({
  marksDeadPods,
  drainHoldImage,
}: AccountOptions = {}): readonly AccountObject[] {
  return [
    serviceAccount,
    { ...serviceAccount, metadata: probeAccount },
    ...grant('ClusterRole', [
      { apiGroups: [''], resources: ['services', 'nodes', 'namespaces'], verbs: ['list', 'watch'] },
      { apiGroups: ['discovery.k8s.io'], resources: ['endpointslices'], verbs: ['list', 'watch'] },
      // The controller reads pods for two purposes only: to inspect Cilium's agents, and to verify
      // the endpoints of Services whose pods connect out from their VIP (egress).
      { apiGroups: [''], resources: ['pods'], verbs: ['list', 'watch'] },
      {
        apiGroups: [''],
        resources: ['configmaps'],
        resourceNames: [ciliumConfigName],
        verbs: ['list', 'watch'],
      },
      { apiGroups: [''], resources: ['services/status'], verbs: ['patch'] },
      { apiGroups: [''], resources: ['events'], verbs: ['create'] },
      ...resourceRules,
      ...(marksDeadPods ? [{ apiGroups: [''], resources: ['pods/status'], verbs: ['patch'] }] : []),
    ]),
    ...grant('Role', [
      {
        apiGroups: [''],
        resources: ['serviceaccounts/token'],
        resourceNames: [name, probeAccount.name],
        verbs: ['create'],
      },
    ]),
    ...(drainHoldImage === undefined ? [] : holdObjects),
  ];
}

export function collectionPath({ apiVersion, kind, metadata }: AccountObject): string {
  const scope = metadata.namespace === undefined ? '' : `/namespaces/${metadata.namespace}`;
  return `/${apiVersion === 'v1' ? 'api' : 'apis'}/${apiVersion}${scope}/${kind.toLowerCase()}s`;
}

export interface IssuedToken {
  readonly token: string;
  /** RFC 3339. */
  readonly expires: string;
  /** The token's actual lifetime, which the API server may have made shorter than was requested. */
  readonly lifetimeMs: number;
}

export interface Account {
  readonly namespace: string;
  readonly name: string;
}

/**
 * Returns the ServiceAccount that a token names. If it names none, returns the account that
 * `holdfast kubernetes connect` creates.
 */
export function accountOf(token: string): Account {
  const claims = Buffer.from(token.split('.')[1] ?? '', 'base64url').toString();
  const subject = /"sub":\s*"system:serviceaccount:([a-z0-9-]+):([a-z0-9.-]+)"/.exec(claims);
  return { namespace: subject?.[1] ?? namespace, name: subject?.[2] ?? name };
}

export async function requestToken(
  api: Pick<Api, 'call'>,
  account: Account = { namespace, name },
): Promise<IssuedToken> {
  const path = `/api/v1/namespaces/${account.namespace}/serviceaccounts/${account.name}/token`;
  const body = { spec: { expirationSeconds: TOKEN_SECONDS } };
  const { spec, status } = await api.call<AuthenticationV1TokenRequest>('POST', path, body);
  if (!status?.token) throw new Error('the API server returned no token');
  const lifetimeMs = (spec?.expirationSeconds ?? TOKEN_SECONDS) * 1_000;
  return { token: status.token, expires: String(status.expirationTimestamp), lifetimeMs };
}
