/** What makes a lab host a Kubernetes node for Holdfast: a Node object and a real kube-proxy. */
import { binary } from '../../kubernetes/binaries.ts';
import type { Child } from './children.ts';
import type { Host } from './host.ts';
import type { KubeApi } from './kube-api.ts';

/** @param host has an IPv6 address */
export async function addNode(api: KubeApi, { name, address, address6 }: Host): Promise<void> {
  const addresses = [address, address6].map((it) => ({ type: 'InternalIP', address: it }));
  await api.call('POST', '/api/v1/nodes', { metadata: { name }, status: { addresses } });
}

/** The conntrack flags keep it from changing settings that all namespaces share. */
export function startKubeProxy(
  api: KubeApi,
  host: Host,
  flags: readonly string[],
  env: Readonly<Record<string, string>> = {},
): Child {
  const argv = [
    binary('kube-proxy'),
    `--kubeconfig=${api.kubeconfig}`,
    `--hostname-override=${host.name}`,
    '--conntrack-max-per-core=0',
    '--conntrack-tcp-timeout-established=0',
    '--conntrack-tcp-timeout-close-wait=0',
    '--oom-score-adj=0',
    ...flags,
  ];
  return host.spawn(argv, { log: 'kube-proxy', env });
}
