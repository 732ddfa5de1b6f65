/**
 * The ways in which Cilium affects Services. Pure.
 * - The Services that Cilium creates for a Gateway or an Ingress have no pods.
 * - Cilium's address allocator, LB-IPAM, competes with Holdfast to give Services their addresses.
 * - From version 1.19, Cilium can drop packets to a Service's address on every port that no Service
 *   declares.
 * - Its eBPF host routing bypasses egress (cilium-routing.ts).
 */
import type { V1ConfigMap, V1Pod } from '@kubernetes/client-node';
import {
  ebpfHostRoutingOf,
  type RoutingAgent,
  type RoutingConfig,
  unreadableRouting,
} from './cilium-routing.ts';
import type { CiliumEffect, Service } from './service.ts';
import type { Slice } from './topology.ts';

export const ciliumConfigName = 'cilium-config';
export const lbIpamName = "Cilium's LB-IPAM";
export const lbIpamRemedy = "set Cilium's `defaultLBServiceIPAM=none` and restart its pods";
/**
 * Cilium always treats Services with these values of `loadBalancerClass` as its own, even if it is
 * set to ignore Services without a class.
 */
export const ciliumClasses: readonly string[] = [
  'io.cilium/l2-announcer',
  'io.cilium/bgp-control-plane',
];

const lbIpamManager = 'cilium-operator-lb-ipam';
const envoyLabels = ['cilium.io/ingress', 'io.cilium.gateway/owning-gateway'];
const FIRST_DROPPING_MINOR = 19;

export interface CiliumConfig extends RoutingConfig {
  /** LB-IPAM is responsible for Services without a class. */
  readonly isDefaultIpam: boolean;
  readonly hasLbIpam: boolean;
  /**
   * Whether Cilium's configuration lets it drop packets to a Service's address on the ports that no
   * Service declares.
   */
  readonly hasWildcards: boolean;
  /** `native`, or the tunnel's protocol. */
  readonly routing: string;
  /** `snat`, `dsr` or `hybrid`. */
  readonly lbMode: string;
  readonly usesXdp: boolean;
  /** Cilium serves kube-proxy's health endpoint where the agents look for it. */
  readonly servesHealthz: boolean;
}

export interface CiliumAgent extends RoutingAgent {
  /** Null if the image's tag does not show the version. */
  readonly version: string | null;
}

export interface CiliumView {
  readonly configs: readonly CiliumConfig[];
  readonly agents: readonly CiliumAgent[];
}

export function summarizeCiliumConfig({ metadata, data = {} }: V1ConfigMap): CiliumConfig {
  const times = (metadata?.managedFields ?? []).map(({ time }) => String(time ?? ''));
  // An absent key has the default of Cilium's agent. The spellings of true are those of Go.
  const isOn = (key: string, byDefault = false): boolean =>
    /^(1|t|true)$/i.test(data[key] ?? `${byDefault}`);
  const masquerades = ['ipv4', 'ipv6'].some(
    (family) => isOn(`enable-${family}`, true) && isOn(`enable-${family}-masquerade`, true),
  );
  const healthz = data['kube-proxy-replacement-healthz-bind-address'] ?? '';
  return {
    namespace: metadata?.namespace ?? '',
    changed: times.sort().at(-1) ?? '',
    replacesKubeProxy: isOn('kube-proxy-replacement'),
    isDefaultIpam: (data['default-lb-service-ipam'] ?? 'lbipam') === 'lbipam',
    hasLbIpam: data['enable-lb-ipam'] !== 'false',
    hasWildcards: data['bpf-lb-enable-wildcard-entries'] !== 'false',
    routing: data['routing-mode'] === 'native' ? 'native' : (data['tunnel-protocol'] ?? 'vxlan'),
    lbMode: data['bpf-lb-mode'] ?? 'snat',
    hasLegacyRouting: isOn('enable-host-legacy-routing'),
    masqueradesByIptables: masquerades && !isOn('enable-bpf-masquerade'),
    hasIpsec: isOn('enable-ipsec'),
    usesXdp: (data['bpf-lb-acceleration'] ?? 'disabled') !== 'disabled',
    servesHealthz: healthz.endsWith(':10256'),
  };
}

/**
 * Returns null unless the pod is a running Cilium agent. The pod must also use the host network to
 * count. Cilium's label alone proves nothing, because any user can put it on a pod, whereas
 * ordinary users cannot give a pod the host network.
 */
export function summarizeCiliumAgent({ metadata, spec, status }: V1Pod): CiliumAgent | null {
  const agent = spec?.containers.find(({ name }) => name === 'cilium-agent');
  const hasEnded = ['Succeeded', 'Failed'].includes(status?.phase ?? '');
  if (agent === undefined || !spec?.hostNetwork || hasEnded) return null;
  const [, version = null, major, minor] =
    /:v?((\d+)\.(\d+)(?:\.\d+)?)[^/]*$/.exec(agent.image ?? '') ?? [];
  const overrides = [...(agent.args ?? []), ...(agent.env ?? []).map(({ name }) => name)];
  return {
    namespace: metadata?.namespace ?? '',
    created: String(metadata?.creationTimestamp ?? ''),
    version,
    minor: version === null ? null : major === '1' ? Number(minor) : Infinity,
    setsHostRouting: overrides.some((it) => /enable.host.legacy.routing(=true)?$/i.test(it)),
  };
}

/**
 * Whether Cilium drops packets to the unused ports of the address of a Service with this class.
 * Null if it does not.
 *
 * @param view Cilium's settings and pods; null if they cannot be read
 * @param isOnNodes whether a Node's conditions show that Cilium has run there
 */
export function portDropOf(
  view: CiliumView | null,
  isOnNodes: boolean,
  loadBalancerClass: string | undefined,
): CiliumEffect | null {
  if (loadBalancerClass !== undefined && !ciliumClasses.includes(loadBalancerClass)) return null;
  const doubt = (why: string): CiliumEffect => ({
    isCertain: false,
    message: `Cilium may drop the address's other ports, ${why}`,
  });
  if (view === null) {
    const remedy = 'run `holdfast kubernetes set` to grant that, or upgrade the chart';
    return isOnNodes ? doubt(`and Holdfast cannot read its settings; ${remedy}`) : null;
  }
  const drops = (it: CiliumConfig): boolean =>
    it.replacesKubeProxy &&
    it.hasWildcards &&
    (it.isDefaultIpam || loadBalancerClass !== undefined);
  const giveClass = "give this Service Holdfast's loadBalancerClass";
  const remedy =
    loadBalancerClass === undefined
      ? `${lbIpamRemedy}, or ${giveClass}`
      : "use a loadBalancerClass that is not Cilium's";
  if (view.agents.length === 0 && isOnNodes && view.configs.some(drops))
    return doubt(`and none of its pods runs; wait for them, or ${giveClass}`);

  let found: CiliumEffect | null = null;
  for (const { namespace, created, minor } of view.agents) {
    const canDrop = minor === null ? null : minor >= FIRST_DROPPING_MINOR;
    const config = view.configs.find((it) => it.namespace === namespace);
    if (canDrop === false || !config?.replacesKubeProxy) continue;
    if (drops(config) && canDrop)
      return { isCertain: true, message: `Cilium drops the address's other ports; ${remedy}` };
    if (drops(config)) found ??= doubt(`and its image shows no version; ${remedy}`);
    else if (created < config.changed) {
      const restart = `kubectl -n ${namespace} rollout restart daemonset/cilium`;
      found ??= doubt(`because a pod predates its settings; run \`${restart}\``);
    }
  }
  return found;
}

/**
 * Sets `competitor` on the Services whose status LB-IPAM writes, `portDrop` on those at whose
 * address Cilium may drop the unused ports, and `ebpfHostRouting` on those that want egress.
 */
export function withCilium(
  services: readonly Service[],
  view: CiliumView | null | undefined,
  isOnNodes: boolean,
): readonly Service[] {
  const byClass = new Map<string | undefined, CiliumEffect | null>();
  const hostRouting = view
    ? ebpfHostRoutingOf(view)
    : view === null && isOnNodes && unreadableRouting;
  return services.map((service) => {
    const { isManaged, loadBalancerClass: name, otherWriter } = service;
    if (!isManaged) return service;
    if (view !== undefined && !byClass.has(name))
      byClass.set(name, portDropOf(view, isOnNodes, name));
    const portDrop = byClass.get(name);
    const isContested = otherWriter === lbIpamManager;
    const ebpfHostRouting = service.egress && hostRouting;
    if (!portDrop && !isContested && !ebpfHostRouting) return service;
    const remedy = name === undefined ? lbIpamRemedy : "delete Cilium's pools";
    return {
      ...service,
      ...(portDrop && { portDrop }),
      ...(ebpfHostRouting && { ebpfHostRouting }),
      ...(isContested && { competitor: { name: lbIpamName, remedy } }),
    };
  });
}

/**
 * Treats the Service of a Cilium Gateway or Ingress as having an endpoint everywhere. Cilium's
 * Envoy serves such a Service on every node, whatever its `externalTrafficPolicy` is. Its
 * EndpointSlices do not show that: they have only an IPv4 placeholder, and some versions of Cilium
 * create none.
 */
export function withEnvoyServices(
  services: readonly Service[],
  slices: readonly Slice[],
): { readonly services: readonly Service[]; readonly slices: readonly Slice[] } {
  const hasLabel = ({ labels = {} }: Service): boolean => envoyLabels.some((it) => it in labels);
  const keys = new Set(services.filter(hasLabel).map(({ key }) => key));
  // The exception is a Gateway with TCP or UDP routes, which has real endpoints. So leave out the
  // Services that have slices, unless one of those slices is the placeholder.
  for (const { service } of slices) keys.delete(service);
  for (const { service, isPlaceholder } of slices) if (isPlaceholder) keys.add(service);
  if (keys.size === 0) return { services, slices };
  const everywhere = [...keys].flatMap((service) =>
    ['IPv4', 'IPv6'].map((addressType): Slice => {
      const none = { readyNodes: [], terminatingNodes: [], apiServers: [] };
      return { service, addressType, ...none, hasExternal: true };
    }),
  );
  return {
    services: services.map((it) => (keys.has(it.key) ? { ...it, localPods: null } : it)),
    slices: [...slices, ...everywhere],
  };
}
