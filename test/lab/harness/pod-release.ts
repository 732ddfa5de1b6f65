/**
 * What a chart and the kubelets do, for lab hosts and a real API server: two ServiceAccounts with
 * their permissions, and one process per host that is restarted when it exits.
 */
import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { AuthenticationV1TokenRequest, V1PolicyRule } from '@kubernetes/client-node';
import type { PodRole } from '../../../src/pod/settings.ts';
import { accountObjects } from '../../../src/services/controller/account.ts';
import type { Child } from './children.ts';
import type { Host } from './host.ts';
import type { KubeApi } from './kube-api.ts';

const namespace = 'holdfast-system';
export const podObjects = `/api/v1/namespaces/${namespace}`;
const rbac = '/apis/rbac.authorization.k8s.io/v1';

function rule(resource: string, verbs: string[], resourceNames: string[] = []): V1PolicyRule {
  const apiGroups = [resource === 'leases' ? 'coordination.k8s.io' : ''];
  return { apiGroups, resources: [resource], verbs, resourceNames };
}

const rules: Readonly<Record<PodRole, V1PolicyRule[]>> = {
  voter: [
    ...['secrets', 'configmaps', 'leases'].map((resource) => rule(resource, ['create'])),
    rule('secrets', ['get', 'update'], ['holdfast-voter', 'holdfast-speaker']),
    rule('configmaps', ['get', 'update'], ['holdfast-cluster']),
    rule('leases', ['get', 'update'], ['holdfast-founder']),
  ],
  speaker: [rule('secrets', ['get'], ['holdfast-speaker'])],
};

function argvOf({ program, name, dataDir, directory }: Host, role: PodRole): readonly string[] {
  const paths = [`--data-dir=${dataDir}`, `--account-dir=${directory}/account`];
  return [program, 'bootstrap', `--kubernetes=${role}`, `--name=${name}`, ...paths];
}

export class PodRelease {
  readonly #api: KubeApi;
  readonly #pods = new Map<Host, Child>();
  readonly #logStarts = new Map<Host, number>();

  private constructor(api: KubeApi) {
    this.#api = api;
  }

  static async install(api: KubeApi): Promise<PodRelease> {
    await api.call('POST', '/api/v1/namespaces', { metadata: { name: namespace } });
    const grant = async (kind: string, name: PodRole, granted: unknown): Promise<void> => {
      const path = kind === 'Role' ? `${rbac}/namespaces/${namespace}/role` : `${rbac}/clusterrole`;
      await api.call('POST', `${path}s`, { metadata: { name }, rules: granted });
      await api.call('POST', `${path}bindings`, {
        metadata: { name },
        roleRef: { kind, name },
        subjects: [{ kind: 'ServiceAccount', name, namespace }],
      });
    };
    const controller = accountObjects().find(({ kind }) => kind === 'ClusterRole');
    await grant('ClusterRole', 'voter', controller?.rules);
    for (const name of ['voter', 'speaker'] as const) {
      await api.call('POST', `${podObjects}/serviceaccounts`, { metadata: { name } });
      await grant('Role', name, rules[name]);
    }
    return new PodRelease(api);
  }

  /** As a reinstallation does. It invalidates the accounts' tokens. */
  async recreateAccounts(): Promise<void> {
    for (const name of Object.keys(rules)) {
      await this.#api.call('DELETE', `${podObjects}/serviceaccounts/${name}`);
      await this.#api.call('POST', `${podObjects}/serviceaccounts`, { metadata: { name } });
    }
  }

  async addNode({ name, address }: Host, role: PodRole): Promise<void> {
    const status = { addresses: [{ type: 'InternalIP', address }] };
    await this.#api.call('POST', '/api/v1/nodes', { metadata: { name }, status });
    await this.label(name, role);
  }

  async label(name: string, role: PodRole): Promise<void> {
    const labels = { 'node-role.kubernetes.io/control-plane': role === 'voter' ? '' : null };
    await this.#api.call('PATCH', `/api/v1/nodes/${name}`, { metadata: { labels } });
  }

  /** Replaces the host's pod. */
  async start(host: Host, role: PodRole, flags: readonly string[] = []): Promise<void> {
    await this.stop(host);
    await this.#mountAccount(host, role);
    this.restart(host, role, flags);
  }

  /** Does what a new pod does before its agent starts. */
  async join(host: Host, role: PodRole): Promise<void> {
    await this.#mountAccount(host, role);
    const child = host.spawn(argvOf(host, role), { log: 'agent', env: this.#environment() });
    if ((await child.ended).code !== 0) throw new Error(`bootstrap failed:\n${child.log()}`);
  }

  #environment(): Record<string, string> {
    return {
      KUBERNETES_SERVICE_HOST: this.#api.host.address,
      KUBERNETES_SERVICE_PORT: `${this.#api.port}`,
    };
  }

  async #mountAccount(host: Host, role: PodRole): Promise<void> {
    const folder = join(host.directory, 'account');
    const path = `${podObjects}/serviceaccounts/${role}/token`;
    const { status } = await this.#api.call<AuthenticationV1TokenRequest>('POST', path, {});
    mkdirSync(folder, { recursive: true, mode: 0o700 });
    writeFileSync(join(folder, 'token'), status?.token ?? '', { mode: 0o600 });
    copyFileSync(join(this.#api.host.directory, 'kube/apiserver.crt'), join(folder, 'ca.crt'));
  }

  /** Starts a stopped container again, which needs no API. */
  restart(host: Host, role: PodRole, flags: readonly string[] = []): void {
    const [argv, env] = [[...argvOf(host, role), '--run', ...flags], this.#environment()];
    const spawn = (): Child => {
      const child = host.spawn(argv, { log: 'agent', env });
      this.#pods.set(host, child);
      void child.ended.then(({ code }) => code === 0 && this.#pods.get(host) === child && spawn());
      return child;
    };
    this.#logStarts.set(host, spawn().log().length);
  }

  async stop(host: Host): Promise<void> {
    const child = this.#pods.get(host);
    this.#pods.delete(host);
    await child?.stop(30_000);
  }

  /** What the host's current pod has logged. */
  log(host: Host): string {
    return this.#pods.get(host)?.log().slice(this.#logStarts.get(host)) ?? '';
  }
}
