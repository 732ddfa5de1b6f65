/** Relates Nodes and EndpointSlices to members: local endpoints, exclusion and discovery. */

import type { V1EndpointSlice, V1Node } from '@kubernetes/client-node';
import { canonicalIp, ipFamily } from '../../base/ip.ts';
import { canonicalSubnet } from '../../base/subnet.ts';
import type { MemberKubelet } from '../../cluster/avoidance.ts';
import type { AmbiguousMember } from '../../cluster/kubernetes.ts';
import { type LabelSelector, type Labels, matchesAny } from '../../cluster/spec/label-selector.ts';
import type { NodePreference } from '../../cluster/spec/pool-selection.ts';
import type { DiscoveredServer, Discovery } from '../../cluster/state/kubernetes.ts';
import { runsServiceLb, unitsOf } from './node-args.ts';
import { matchNodes } from './node-matching.ts';
import type { MemberHost } from './protocol.ts';
import { trimSlice } from './trim.ts';

/**
 * A placeholder that an allocation's `localMembers` has instead of member IDs if all ready
 * endpoints are on nodes that run no member. It lets `status` report that as the reason why the VIP
 * has no holder.
 */
export const nonMember = 'non-member';

const MAX_DISCOVERED = 32;
/**
 * The kubelet's default port, which is assumed for a Node whose kubelet has not reported its port.
 */
export const assumedPort = { port: 10_250, isAssumed: true } as const;
const apiService = 'default/kubernetes';
const autoscalerTaint = 'ToBeDeletedByClusterAutoscaler';
const ciliumPlaceholder = '192.192.192.192';

export interface KubeNode {
  readonly name: string;
  readonly uid: string;
  readonly addresses: readonly string[];
  readonly labels?: Labels;
  /** The Node's pod CIDRs. Some CNIs give pods addresses outside them. */
  readonly podNetworks?: readonly string[];
  readonly isControlPlane: boolean;
  /**
   * Also set for a Node that is about to be removed. A cordon alone would leave its UDP VIPs and
   * its ECMP routes in place until the machine is deleted.
   */
  readonly isExcluded: boolean;
  /**
   * Also set for a Node that is about to be removed: the Cluster Autoscaler has marked it, or it
   * has been deleted and only a finalizer keeps it.
   */
  readonly isCordoned: boolean;
  /** Its kubelet is not ready or does not report, or its network is unavailable. */
  readonly isNotReady: boolean;
  /**
   * Whether it runs ServiceLB, the load balancer of k3s and RKE2. Absent unless it is a server of
   * one of those.
   */
  readonly runsServiceLb?: boolean;
  /** See {@link unitsOf}. */
  readonly units?: string;
  /** Cilium has run on it. */
  readonly hasCilium?: true;
  /** Its kubelet reports a machine ID, which a virtual kubelet does not. */
  readonly hasMachineId?: true;
  /** Absent while the Node has no address. */
  readonly kubelet?: Omit<MemberKubelet, 'id' | 'node'>;
}

export interface Slice {
  /** `namespace/name` of the Service. */
  readonly service: string;
  readonly addressType: string;
  /** The node of each ready endpoint. */
  readonly readyNodes: readonly string[];
  /** The node of each endpoint that is not ready; absent if there is none. */
  readonly unreadyNodes?: readonly string[];
  /** A ready endpoint is on no node, such as a server outside the cluster. */
  readonly hasExternal?: true;
  /** Nodes with a terminating endpoint that still serves. */
  readonly terminatingNodes: readonly string[];
  /**
   * The slice's endpoint is only a placeholder for Cilium's Envoy proxy, which serves the Service
   * on every node.
   */
  readonly isPlaceholder?: true;
  readonly apiServers: readonly Omit<DiscoveredServer, 'isExternal'>[];
}

export function summarizeNode(node: V1Node): KubeNode {
  const { metadata, spec, status } = node;
  const serviceLb = runsServiceLb(node);
  const units = unitsOf(node);
  const labels = metadata?.labels ?? {};
  const ofType = (wanted: string): string | undefined =>
    status?.addresses?.find(({ type }) => type === wanted)?.address;
  // The kubelet is probed at the Node's own address, and not at its member's, because Holdfast may
  // use another network than the pods.
  const address = canonicalIp(ofType('InternalIP') ?? ofType('ExternalIP') ?? '');
  const isBeingRemoved =
    metadata?.deletionTimestamp !== undefined ||
    spec?.taints?.some(({ key }) => key === autoscalerTaint) === true;
  const port = status?.daemonEndpoints?.kubeletEndpoint?.Port;
  const endpoint = port ? { port } : assumedPort;
  return {
    ...(address !== null && { kubelet: { address, ...endpoint } }),
    name: metadata?.name ?? '',
    uid: metadata?.uid ?? '',
    addresses: (status?.addresses ?? []).flatMap(({ address }) => canonicalIp(address) ?? []),
    labels,
    ...(spec?.podCIDRs && {
      podNetworks: spec.podCIDRs.flatMap((it) => canonicalSubnet(it) ?? []),
    }),
    isControlPlane: 'node-role.kubernetes.io/control-plane' in labels,
    isExcluded:
      'node.kubernetes.io/exclude-from-external-load-balancers' in labels || isBeingRemoved,
    ...(serviceLb !== undefined && { runsServiceLb: serviceLb }),
    ...(units && { units }),
    ...(status?.conditions?.some(({ reason }) => reason === 'CiliumIsUp') && { hasCilium: true }),
    ...(status?.nodeInfo?.machineID && { hasMachineId: true }),
    isCordoned: spec?.unschedulable === true || isBeingRemoved,
    isNotReady: (status?.conditions ?? []).some(({ type, status }) =>
      type === 'Ready' ? status !== 'True' : type === 'NetworkUnavailable' && status === 'True',
    ),
  };
}

export const sliceResource = {
  path: '/apis/discovery.k8s.io/v1/endpointslices',
  query: { labelSelector: '!service.kubernetes.io/headless' },
  trim: trimSlice,
} as const;

/** `namespace/name`; null if the slice belongs to no Service. */
export function serviceOf({ metadata }: V1EndpointSlice): string | null {
  const name = metadata?.labels?.['kubernetes.io/service-name'];
  return name === undefined ? null : `${metadata?.namespace}/${name}`;
}

export function summarizeSlice(slice: V1EndpointSlice): Slice | null {
  const { metadata, addressType } = slice;
  const service = serviceOf(slice);
  if (service === null) return null;
  const endpoints = slice.endpoints ?? [];
  const ready = endpoints.filter(({ conditions }) => conditions?.ready !== false);
  const nodesOf = (some: typeof endpoints): string[] =>
    some.flatMap(({ nodeName }) => nodeName ?? []).sort();
  const unreadyNodes = nodesOf(endpoints.filter(({ conditions }) => conditions?.ready === false));
  // Backends of the control-plane VIP are discovered only from the slice that the API servers
  // maintain themselves. Any other slice of the `kubernetes` Service is ignored for that purpose.
  const port =
    service === apiService && metadata?.name === 'kubernetes' ? slice.ports?.[0]?.port : undefined;
  return {
    service,
    addressType,
    readyNodes: nodesOf(ready),
    ...(unreadyNodes.length > 0 && { unreadyNodes }),
    ...(ready.some(({ nodeName }) => !nodeName) && { hasExternal: true as const }),
    ...(ready.some(
      ({ addresses, nodeName }) => !nodeName && addresses[0] === ciliumPlaceholder,
    ) && {
      isPlaceholder: true,
    }),
    terminatingNodes: nodesOf(
      endpoints.filter(({ conditions }) => conditions?.terminating && conditions.serving !== false),
    ),
    apiServers:
      port === undefined
        ? []
        : ready
            .flatMap(({ addresses }) => canonicalIp(addresses[0] ?? '') ?? [])
            .map((address) => ({ address, port })),
  };
}

export class Topology {
  readonly ambiguousMembers: readonly AmbiguousMember[];
  readonly #members: readonly MemberHost[];
  /** Without the Nodes that members' hosts have left behind. */
  readonly #nodes: readonly KubeNode[];
  /** The labels of the Nodes that members were matched to before their hosts were renamed. */
  readonly #formerLabels: readonly { readonly id: string; readonly labels: Labels }[];
  readonly #slices: ReadonlyMap<string, readonly Slice[]>;
  readonly #memberByNode: ReadonlyMap<string, MemberHost>;

  constructor(members: readonly MemberHost[], nodes: readonly KubeNode[], slices: Iterable<Slice>) {
    const { memberByNode, stale, firstChoices, ambiguous } = matchNodes(members, nodes);
    this.ambiguousMembers = ambiguous;
    this.#members = members;
    this.#nodes = nodes.filter(({ name }) => !stale.has(name));
    this.#formerLabels = [...firstChoices]
      .filter(([, name]) => stale.has(name))
      .map(([id, name]) => ({ id, labels: nodes.find((it) => it.name === name)?.labels ?? {} }));
    this.#slices = Map.groupBy(slices, ({ service }) => service);
    this.#memberByNode = memberByNode;
  }

  nodeOf(memberName: string): string | undefined {
    return [...this.#memberByNode].find(([, { name }]) => name === memberName)?.[0];
  }

  kubelets(): readonly MemberKubelet[] {
    return this.#nodes.flatMap(({ name: node, kubelet }) => {
      const id = this.#memberByNode.get(node)?.id;
      return id === undefined || kubelet === undefined ? [] : [{ id, node, ...kubelet }];
    });
  }

  /**
   * Whether any Service has a ready endpoint on the node with this name, even if its Node object
   * has been deleted.
   */
  isServedBy(node: string): boolean {
    return [...this.#slices.values()].flat().some(({ readyNodes }) => readyNodes.includes(node));
  }

  hasReadyEndpointOn(node: string, service: string, address: string): boolean {
    return this.#slicesOf(service, address).some(({ readyNodes }) => readyNodes.includes(node));
  }

  readyNodesOf(service: string): readonly string[] {
    const nodes = (this.#slices.get(service) ?? []).flatMap(({ readyNodes }) => readyNodes);
    return [...new Set(nodes)].sort();
  }

  runsMember(node: string): boolean {
    return this.#memberByNode.has(node);
  }

  /**
   * Returns the members whose nodes have a ready endpoint of the Service. While no endpoint is
   * ready, terminating endpoints count instead, as they do for kube-proxy.
   */
  membersWithEndpoint(service: string, address: string): readonly string[] {
    const slices = this.#slicesOf(service, address);
    const ready = this.idsOn(slices.flatMap(({ readyNodes }) => readyNodes));
    if (ready.length > 0) return ready;
    const terminating = this.idsOn(slices.flatMap(({ terminatingNodes }) => terminatingNodes));
    if (terminating.length > 0) return terminating;
    return slices.some(({ readyNodes }) => readyNodes.length > 0) ? [nonMember] : [];
  }

  /** The number of ready endpoints on each member's node, by member ID. */
  readyEndpoints(service: string, address: string): ReadonlyMap<string, number> {
    const counts = new Map<string, number>();
    for (const name of this.#slicesOf(service, address).flatMap(({ readyNodes }) => readyNodes)) {
      const id = this.#memberByNode.get(name)?.id;
      if (id !== undefined) counts.set(id, (counts.get(id) ?? 0) + 1);
    }
    return counts;
  }

  /**
   * Whether some member's node has a ready endpoint. Terminating endpoints are ignored, because the
   * Service's health check port does not count them.
   */
  hasReadyEndpoint(service: string, address: string): boolean {
    return this.#slicesOf(service, address).some(({ readyNodes }) =>
      readyNodes.some((name) => this.#memberByNode.has(name)),
    );
  }

  /** Whether kube-proxy has an endpoint to use, anywhere. */
  isServing(service: string, address: string): boolean {
    return this.#slicesOf(service, address).some(
      (it) => it.hasExternal || it.readyNodes.length + it.terminatingNodes.length > 0,
    );
  }

  /** Whether the Service has a ready endpoint, of any address family. */
  hasEndpoint(service: string): boolean {
    const slices = this.#slices.get(service) ?? [];
    return slices.some((it) => it.hasExternal || it.readyNodes.length > 0);
  }

  /**
   * Each member whose Node matches one of the preferences, with the sum of the matching weights.
   */
  scores(preferences: readonly NodePreference[]): readonly { id: string; score: number }[] {
    const sums = new Map<string, number>();
    for (const { weight, preference } of preferences) {
      for (const id of this.selectedIds([preference])) sums.set(id, (sums.get(id) ?? 0) + weight);
    }
    return [...sums].map(([id, score]) => ({ id, score }));
  }

  notReadyIds(): readonly string[] {
    return this.idsOn(this.#nodes.filter(({ isNotReady }) => isNotReady).map(({ name }) => name));
  }

  nodeIds(): readonly string[] {
    return this.idsOn(this.#nodes.map(({ name }) => name));
  }

  /**
   * A host that registers under a new name gets a Node without the labels that the operator had
   * added. Its member would leave its pools, so the old Node's labels count too, until that Node is
   * deleted.
   */
  selectedIds(selectors: readonly LabelSelector[]): readonly string[] {
    const selected = this.#nodes.filter(({ labels = {} }) => matchesAny(selectors, labels));
    const former = this.#formerLabels.filter(({ labels }) => matchesAny(selectors, labels));
    const ids = [...this.idsOn(selected.map(({ name }) => name)), ...former.map(({ id }) => id)];
    return [...new Set(ids)].sort();
  }

  excludedIds(): readonly string[] {
    return this.idsOn(this.#nodes.filter(({ isExcluded }) => isExcluded).map(({ name }) => name));
  }

  discover(former: readonly DiscoveredServer[], vips: readonly string[]): Discovery {
    const listed = (this.#slices.get(apiService) ?? []).flatMap(({ apiServers }) => apiServers);
    // An API server leaves the EndpointSlice while it restarts. Keep it as a backend if its Node
    // still exists. The health checks keep clients away from it during the restart, so the
    // configuration need not change twice.
    const kept = former.filter(
      ({ address }) => listed.length === 0 || this.#nodeAt(address)?.isControlPlane,
    );
    const servers = new Map([...kept, ...listed].map(({ address, port }) => [address, port]));
    const backends = this.#members
      .filter(({ isBackend }) => isBackend)
      .map(({ address }) => address);
    // An external API server is one on a host that is not a member, and it becomes a backend too. A
    // server that has left the EndpointSlice can be external only if it was external before.
    // Without that rule, a dead host that was removed from the members would come back as an
    // external backend.
    const candidates = [...listed, ...kept.filter((server) => server.isExternal)];
    const isExternal = (address: string): boolean => {
      if (backends.includes(address)) return false;
      if (!candidates.some((server) => server.address === address)) return false;
      const node = this.#nodeAt(address);
      if (node !== undefined) return this.#memberByNode.get(node.name)?.isBackend !== true;
      // No Node has this address, so it is either an external server's, or a member's address on a
      // second network that the API servers advertise. The second case is ruled out if the listed
      // servers include some member's own address, because both then use the same network. Only
      // then does the address count as external.
      return backends.some((each) => servers.has(each));
    };
    return {
      apiServers: [...servers]
        .filter(([address]) => !vips.includes(address))
        .sort()
        .slice(0, MAX_DISCOVERED)
        .map(([address, port]) => ({ address, port, isExternal: isExternal(address) })),
      nonMemberNodes: this.#nodes
        .filter(({ name, isControlPlane }) => isControlPlane && !this.#memberByNode.has(name))
        .map(({ name }) => name)
        .sort()
        .slice(0, MAX_DISCOVERED),
    };
  }

  #slicesOf(service: string, address: string): readonly Slice[] {
    const type = `IPv${ipFamily(address)}`;
    return (this.#slices.get(service) ?? []).filter(({ addressType }) => addressType === type);
  }

  #nodeAt(address: string): KubeNode | undefined {
    return this.#nodes.find(({ addresses }) => addresses.includes(address));
  }

  /** The members on these nodes. */
  idsOn(nodeNames: readonly string[]): string[] {
    return [...new Set(nodeNames.flatMap((name) => this.#memberByNode.get(name)?.id ?? []))].sort();
  }
}
