/**
 * Stands in for the kubelets and the DaemonSet controller of a real API server. The oldest pod
 * answers for the Service addresses: kube-vip's has them on its interface, and MetalLB's does not.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { V1DaemonSetList, V1Pod } from '@kubernetes/client-node';
import type { Child } from '../harness/children.ts';
import { lasting } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import type { KubeApi } from '../harness/kube-api.ts';
import type { Lab } from '../harness/lab.ts';
import { startMetalLb } from '../harness/metallb.ts';

const program = fileURLToPath(new URL('../harness/programs/kube-vip-child.ts', import.meta.url));
export const namespace = 'lb-system';
export const daemonSets = `/apis/apps/v1/namespaces/${namespace}/daemonsets`;
const pods = `/api/v1/namespaces/${namespace}/pods`;

/** Differs from the member's name, as it often does. */
export const nodeName = ({ name }: Host): string => `node-${name}`;
export const manifestOf = ({ directory }: Host): string =>
  join(directory, 'manifests', 'kube-vip.yaml');

export async function prepareNodes(api: KubeApi, hosts: readonly Host[]): Promise<void> {
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: namespace } });
  await api.call('POST', `/api/v1/namespaces/${namespace}/serviceaccounts`, {
    metadata: { name: 'default' },
  });
  for (const host of hosts) {
    const status = { addresses: [{ type: 'InternalIP', address: host.address }] };
    await api.call('POST', '/api/v1/nodes', { metadata: { name: nodeName(host) }, status });
  }
}

export function workload(kind: string, name: string, container: object): object {
  const labels = { app: name };
  const template = { metadata: { labels }, spec: { containers: [{ name, ...container }] } };
  return {
    apiVersion: 'apps/v1',
    kind,
    metadata: { name },
    spec: { selector: { matchLabels: labels }, template },
  };
}

export function kubeVipContainer(variables: Readonly<Record<string, string>>): object {
  const env = Object.entries(variables).map(([name, value]) => ({ name, value }));
  const node = { name: 'vip_nodename', valueFrom: { fieldRef: { fieldPath: 'spec.nodeName' } } };
  return { name: 'kube-vip', image: 'kube-vip:v1', args: ['manager'], env: [...env, node] };
}

export class Kubelets {
  readonly running = new Map<Host, Child | null>();
  readonly #lab: Lab;
  readonly #api: KubeApi;
  readonly #addresses: readonly string[];
  readonly #loop: Promise<unknown>;
  #announcer: Host | undefined;
  #isMetalLb = false;
  #speaker: Child | undefined;
  #isClosed = false;

  constructor(lab: Lab, api: KubeApi, serviceAddresses: readonly string[]) {
    this.#lab = lab;
    this.#api = api;
    this.#addresses = serviceAddresses;
    this.#loop = this.#run().catch((error: unknown) => error);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    const error = await this.#loop;
    if (error !== undefined) throw error;
  }

  async #run(): Promise<void> {
    while (!this.#isClosed) {
      const daemon = await this.#daemonPod();
      for (const host of this.#lab.hosts) {
        const file = manifestOf(host);
        const manifest: V1Pod = existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : {};
        const pod = manifest.kind === 'Pod' ? manifest : daemon;
        if (!this.running.has(host)) await (pod && this.#start(host, pod));
        else if (pod === null) await this.#stop(host);
        else if (this.running.get(host)?.alive === false) this.running.set(host, this.#spawn(host));
      }
      await this.#announce([...this.running.keys()][0]);
      await lasting(200);
    }
  }

  async #daemonPod(): Promise<V1Pod | null> {
    const [{ metadata, spec } = {}] = (await this.#api.call<V1DaemonSetList>('GET', daemonSets))
      .items;
    if (spec === undefined || spec.template.spec?.nodeSelector !== undefined) return null;
    const owner = {
      apiVersion: 'apps/v1',
      kind: 'DaemonSet',
      name: metadata?.name ?? '',
      uid: metadata?.uid ?? '',
    };
    return { ...spec.template, metadata: { ...spec.template.metadata, ownerReferences: [owner] } };
  }

  async #start(host: Host, { metadata, spec }: V1Pod): Promise<void> {
    await this.#api.call('POST', pods, {
      metadata: { ...metadata, name: host.name },
      spec: { ...spec, nodeName: nodeName(host) },
    });
    this.#isMetalLb = spec?.containers[0]?.name === 'speaker';
    const elects = spec?.containers[0]?.env?.some(({ name }) => name === 'cp_enable');
    this.running.set(host, elects ? this.#spawn(host) : null);
  }

  #spawn(host: Host): Child {
    const { clusters, users } = JSON.parse(readFileSync(this.#api.kubeconfig, 'utf8'));
    const { server, 'certificate-authority': ca } = clusters[0].cluster;
    const config = {
      node: nodeName(host),
      vip: this.#lab.vip,
      namespace,
      server,
      ca: readFileSync(ca, 'utf8'),
      token: users[0].user.token,
    };
    return host.spawn([process.execPath, program, JSON.stringify(config)], { log: 'kube-vip' });
  }

  async #stop(host: Host): Promise<void> {
    const child = this.running.get(host);
    child?.signalGroup('SIGKILL');
    await child?.ended;
    if (host === this.#announcer) await this.#announce(undefined);
    this.running.delete(host);
    await this.#api.call('DELETE', `${pods}/${host.name}?gracePeriodSeconds=0`);
  }

  async #announce(host: Host | undefined): Promise<void> {
    if (host === this.#announcer) return;
    await this.#speaker?.stop();
    const config = { kubeconfig: this.#api.kubeconfig, addresses: this.#addresses };
    this.#speaker =
      host && this.#isMetalLb ? startMetalLb(host, { ...config, role: 'speaker' }) : undefined;
    for (const address of this.#isMetalLb ? [] : this.#addresses) {
      await this.#announcer?.exec(['ip', 'addr', 'del', `${address}/32`, 'dev', 'eth0']);
      await host?.exec(['ip', 'addr', 'add', `${address}/32`, 'dev', 'eth0']);
    }
    this.#announcer = host;
  }
}
