/** What the endpoint map needs of each Service and EndpointSlice. Pure. */
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import { canonicalIp } from '../../base/ip.ts';
import { canonicalSubnet } from '../../base/subnet.ts';
import { hasIngressLabels } from './ingress-labels.ts';

export const redirectAnnotation = 'holdfast/redirect-dead-pods';

const webPorts: readonly number[] = [80, 443];
/**
 * A pod name that ends in a number (`ordinal`) suggests a StatefulSet, whose pods are not
 * interchangeable. But the random suffix of a Deployment's pod can consist of digits too.
 * `deploymentSuffix` recognizes such names, so that they are not mistaken for a StatefulSet's.
 */
const ordinal = /-\d+$/;
const deploymentSuffix = /-[bcdf4-9]{8,10}-\d{5}$/;
/** This much of a pod's UID is enough to tell it from a later pod at the same address. */
const POD_ID_CHARS = 8;
/**
 * Only this many `loadBalancerSourceRanges` of a Service are used for steering. Clients in the
 * remaining ranges are left to kube-proxy.
 */
const MAX_SOURCE_RANGES = 64;

interface Port {
  readonly name: string;
  readonly protocol: string;
  readonly port: number;
  readonly nodePort?: number;
}

export interface ServiceSummary {
  /** `namespace/name`. */
  readonly key: string;
  /** Empty for a headless Service. */
  readonly clusterIps: readonly string[];
  readonly vips: readonly string[];
  readonly externalIps: readonly string[];
  readonly ports: readonly Port[];
  /** Null if its VIPs admit all clients. */
  readonly sourceRanges: readonly string[] | null;
  /** Whether kube-proxy sends the clients of its cluster IPs to the endpoints on all nodes. */
  readonly isInternalClusterWide: boolean;
  /** The `externalTrafficPolicy`; null if a proxy other than kube-proxy serves the Service. */
  readonly externalPolicy: string | null;
  readonly hasAffinity: boolean;
  /**
   * Whether this is a LoadBalancer Service with port 80 or 443 and an ingress controller's labels.
   */
  readonly isWebEntry: boolean;
  /**
   * Whether the Service's pods are not interchangeable, so that a client that connects to one of
   * them may need that particular pod.
   */
  readonly hasDistinctPods: boolean;
  /**
   * {@link redirectAnnotation} is present and not "true". Connections to the Service's dead pods
   * are then not redirected to live pods, and are reset only with `--mark-dead-pods`.
   */
  readonly isExempt: boolean;
  /**
   * {@link redirectAnnotation} is "true". The Service's pods then count as ingress controllers, so
   * the connections that they open to a dead pod are redirected to a live one.
   */
  readonly asksForRedirects: boolean;
}

export interface SliceEndpoint {
  readonly address: string;
  readonly node: string | null;
  readonly zones?: readonly string[];
  readonly isReady: boolean;
  /** Set if the pod is not ready, although `publishNotReadyAddresses` lists it as ready. */
  readonly isFailing?: true;
  /** Null unless Kubernetes has derived the endpoint from a pod. */
  readonly podId: string | null;
  /**
   * Whether the pod has a hostname or a name that ends in a number, as the pods of a StatefulSet
   * do.
   */
  readonly hasIdentity: boolean;
}

export interface SliceSummary {
  readonly service: string;
  /** The target port, by {@link portKey}. */
  readonly ports: ReadonlyMap<string, number | undefined>;
  readonly endpoints: readonly SliceEndpoint[];
}

/** kube-proxy matches a slice's port to a Service's by name and protocol. */
export function portKey({ name = '', protocol = 'TCP' }: Partial<Port>): string {
  return `${name}/${protocol.toLowerCase()}`;
}

export function serviceSummary({ metadata = {}, spec = {}, status }: V1Service): ServiceSummary {
  const ips = (all: readonly string[] = []): string[] => all.flatMap((it) => canonicalIp(it) ?? []);
  const clusterIps = ips(spec.clusterIPs);
  const ingress = (status?.loadBalancer?.ingress ?? []).filter((it) => it.ipMode !== 'Proxy');
  const ranges = spec.loadBalancerSourceRanges?.slice(0, MAX_SOURCE_RANGES) ?? [];
  const isKubeProxy = metadata.labels?.['service.kubernetes.io/service-proxy-name'] === undefined;
  const hasAffinity = spec.sessionAffinity === 'ClientIP';
  const redirects = metadata.annotations?.[redirectAnnotation]?.trim().toLowerCase();
  const hasWebPort = spec.ports?.some(({ port }) => webPorts.includes(port)) === true;
  return {
    key: `${metadata.namespace}/${metadata.name}`,
    clusterIps,
    vips: ips(ingress.map(({ ip = '' }) => ip)),
    externalIps: ips(spec.externalIPs),
    ports: (spec.ports ?? [])
      .filter(({ protocol }) => protocol !== 'SCTP' && clusterIps.length > 0)
      .map(({ name = '', protocol = 'TCP', port, nodePort }) => {
        return { name, protocol: protocol.toLowerCase(), port, ...(nodePort && { nodePort }) };
      }),
    sourceRanges:
      ranges.length === 0 ? null : ranges.flatMap((it) => canonicalSubnet(it.trim()) ?? []),
    isInternalClusterWide: isKubeProxy && spec.internalTrafficPolicy !== 'Local',
    externalPolicy: isKubeProxy ? (spec.externalTrafficPolicy ?? 'Cluster') : null,
    hasAffinity,
    isWebEntry: spec.type === 'LoadBalancer' && hasWebPort && hasIngressLabels({ metadata, spec }),
    hasDistinctPods:
      clusterIps.length === 0 || hasAffinity || spec.publishNotReadyAddresses === true,
    // Any value but "true" exempts the Service from redirects, so that a misspelled "false" still
    // turns them off.
    isExempt: redirects !== undefined && redirects !== 'true',
    asksForRedirects: redirects === 'true',
  };
}

export function sliceSummary({ metadata, endpoints, ports }: V1EndpointSlice): SliceSummary | null {
  const labels = metadata?.labels ?? {};
  const name = labels['kubernetes.io/service-name'];
  if (name === undefined) return null;
  // An endpoint is taken to be a pod only if Kubernetes itself manages its slice. In any other
  // slice, whoever may write it can put in any address.
  const isFromPods =
    labels['endpointslice.kubernetes.io/managed-by'] === 'endpointslice-controller.k8s.io';
  // The API server does not validate the port numbers of a slice.
  const valid = (port = 0): number | undefined => (port > 0 && port < 65_536 ? port : undefined);
  return {
    service: `${metadata?.namespace}/${name}`,
    ports: new Map((ports ?? []).map((it) => [portKey(it), valid(it.port)])),
    endpoints: (endpoints ?? []).flatMap((it) => {
      const address = canonicalIp(it.addresses[0] ?? '');
      if (address === null) return [];
      const zones = it.hints?.forZones?.map((zone) => zone.name);
      const { name: pod = '', uid = '' } = it.targetRef ?? {};
      return {
        address,
        node: it.nodeName || null,
        ...(zones && { zones }),
        isReady: it.conditions?.ready !== false,
        ...(it.conditions?.serving === false && { isFailing: true as const }),
        podId: isFromPods ? uid.slice(-POD_ID_CHARS) : null,
        hasIdentity: Boolean(it.hostname) || (ordinal.test(pod) && !deploymentSuffix.test(pod)),
      };
    }),
  };
}
