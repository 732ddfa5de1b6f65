/** Describes the Cilium that runs in the cluster, for `doctor`. Pure. */
import { printable } from '../../base/words.ts';
import type { CiliumReport } from '../../cluster/cilium-report.ts';
import type { CiliumView } from './cilium.ts';
import { ebpfHostRoutingOf, legacyRoutingValue } from './cilium-routing.ts';
import { wantsEgress } from './egress.ts';
import type { Service } from './service.ts';
import type { KubeNode } from './topology.ts';

const MAX_VERSIONS = 3;
const MAX_WORD_CHARS = 40;

interface Objects {
  readonly cilium?: CiliumView | null | undefined;
  readonly nodes: readonly KubeNode[];
  readonly services: readonly Service[];
}

/**
 * Null for a cluster without Cilium.
 *
 * @param isDefault whether Holdfast serves the Services without a class
 */
export function ciliumReportOf(objects: Objects, isDefault: boolean): CiliumReport | null {
  const { cilium: view, nodes, services } = objects;
  // Any user can create a ConfigMap with the name of Cilium's, so only one in the namespace of
  // Cilium's pods counts.
  const config = view?.configs.find(({ namespace }) =>
    view.agents.some((it) => it.namespace === namespace),
  );
  if (!view || config === undefined) {
    // A Node keeps its condition after Cilium has been removed, so that alone counts only if
    // Cilium's objects cannot be read.
    const mayRun = view ? view.agents.length > 0 : nodes.some(({ hasCilium }) => hasCilium);
    return mayRun ? { versions: [], mode: [], changes: [] } : null;
  }
  const { replacesKubeProxy, routing, lbMode } = config;
  const ebpf = ebpfHostRoutingOf(view);
  const hostRouting = ebpf === null ? 'legacy' : ebpf.isCertain ? 'eBPF' : 'eBPF or legacy';
  const versions = new Set(view.agents.flatMap(({ version }) => version ?? []));
  const change = (isNeeded: boolean, value: string, why: string): CiliumReport['changes'] =>
    isNeeded ? [{ value, why }] : [];
  return {
    versions: [...versions].sort().slice(0, MAX_VERSIONS),
    mode: [
      replacesKubeProxy ? 'in place of kube-proxy' : 'alongside kube-proxy',
      `${routing} routing`,
      ...(replacesKubeProxy ? [`load balancer mode ${lbMode}`] : []),
      `${hostRouting} host routing`,
    ].map((it) => printable(it, MAX_WORD_CHARS)),
    changes: [
      ...change(
        isDefault && config.isDefaultIpam && (config.hasLbIpam || replacesKubeProxy),
        'defaultLBServiceIPAM=none',
        'leaves the Services without a class to Holdfast',
      ),
      ...change(
        replacesKubeProxy && !config.servesHealthz,
        'kubeProxyReplacementHealthzBindAddr=0.0.0.0:10256',
        'shows Holdfast when a node can forward',
      ),
      ...change(
        config.usesXdp,
        'loadBalancer.acceleration=disabled',
        'XDP bypasses the fence of Service VIPs',
      ),
      ...change(
        ebpf !== null && !config.hasLegacyRouting && services.some(wantsEgress),
        legacyRoutingValue,
        'egress needs it',
      ),
    ],
  };
}
