/**
 * The *service proxy* forwards a Service's packets to its pods. Messages must not blame kube-proxy
 * where Cilium has replaced it, so they take the proxy's name and their remedies from here. Pure.
 */

/** What a host knows of its service proxy. The nodes of a cluster normally all run the same. */
export interface ServiceProxy {
  /** `unknown` is another proxy, or one that has not answered yet. */
  readonly kind: 'kube-proxy' | 'cilium' | 'unknown';
  /** Cilium runs on the host, whether in place of kube-proxy or alongside it. */
  readonly hasCilium: boolean;
}

const names: ReadonlyMap<string | undefined, string> = new Map([
  ['kube-proxy', 'kube-proxy'],
  ['cilium', 'Cilium agent'],
]);

/** k3s and RKE2 have no unit for the kubelet or for kube-proxy. Their own units start both. */
export const nodeUnit = 'unit (kubelet, k3s, k3s-agent, rke2-server or rke2-agent)';

export function proxyName(proxy: ServiceProxy | undefined): string {
  return names.get(proxy?.kind) ?? 'service proxy';
}

/** Puts the proxy's name into a reason of state/serving.ts, which does not know that name. */
export function withProxyName(reason: string, proxy: ServiceProxy | undefined): string {
  return reason.replace('its service proxy', `its ${proxyName(proxy)}`);
}

/** The remedy for a host on which the proxy's health endpoint does not answer. */
export function absentProxyRemedy(proxy: ServiceProxy | undefined): string {
  return proxy?.kind === 'cilium'
    ? "set Cilium's kubeProxyReplacementHealthzBindAddr=0.0.0.0:10256, and restart its pods"
    : `start the node's service proxy or ${nodeUnit}, or enable the proxy's health endpoint`;
}

/**
 * To be appended to a text that suspects a NetworkPolicy of rejecting the members' probes. The
 * usual rule with `ipBlock` does not help under Cilium, whose CIDR rules do not match nodes. And a
 * probe that one node forwards through Cilium's tunnel to another's pod counts as from `world`.
 */
export function policyAdvice(proxy: ServiceProxy | undefined): string {
  return proxy?.hasCilium
    ? '; a CiliumNetworkPolicy with fromEntities: [remote-node] admits the probes, ' +
        "but a Cluster Service in Cilium's tunnel mode also needs world"
    : '';
}
