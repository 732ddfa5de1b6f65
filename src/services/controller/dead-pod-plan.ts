/** Decides which pods on dead nodes to mark as not ready. Pure. */
import type { V1EndpointSlice } from '@kubernetes/client-node';
import type { DeadNodeReport } from '../../cluster/kubernetes.ts';

export interface PodRef {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
}

export interface ReadyEndpoint {
  readonly node: string | null;
  /** Null in a slice that is not derived from pods. */
  readonly pod: PodRef | null;
}

export interface PodSlice {
  /**
   * A key for the Service and the address family. Pods are marked only as long as each such group
   * keeps a ready endpoint.
   */
  readonly group: string;
  readonly endpoints: readonly ReadyEndpoint[];
}

export interface DeadPodPlan {
  /** Ready pods that may be marked. */
  readonly pods: readonly (PodRef & { readonly node: string })[];
  readonly nodes: readonly Omit<DeadNodeReport, 'markedPods'>[];
}

export function summarizePodSlice(slice: V1EndpointSlice): PodSlice | null {
  const { namespace = '', labels } = slice.metadata ?? {};
  const service = labels?.['kubernetes.io/service-name'];
  if (service === undefined) return null;
  // Only the slices that Kubernetes itself manages are trusted to describe pods. In any other
  // slice, an endpoint can name a pod but give a node and a readiness that are not that pod's.
  const isFromPods =
    labels?.['endpointslice.kubernetes.io/managed-by'] === 'endpointslice-controller.k8s.io';
  const endpoints = (slice.endpoints ?? [])
    // With `publishNotReadyAddresses`, `ready` is always true, and only `serving` shows whether the
    // pod is ready.
    .filter(({ conditions }) => conditions?.ready !== false && conditions?.serving !== false)
    .map(({ nodeName, targetRef }): ReadyEndpoint => {
      const { kind, name, uid } = targetRef ?? {};
      const isPod = isFromPods && kind === 'Pod' && name !== undefined && uid !== undefined;
      return { node: nodeName ?? null, pod: isPod ? { namespace, name, uid } : null };
    });
  return { group: `${namespace}/${service}/${slice.addressType}`, endpoints };
}

/** @param memberNodes the number of Nodes that are members, including the dead ones */
export function planDeadPods(
  deadNodes: ReadonlySet<string>,
  memberNodes: number,
  slices: Iterable<PodSlice>,
): DeadPodPlan {
  if (deadNodes.size === 0) return { pods: [], nodes: [] };
  const isDead = (node: string | null): node is string => node !== null && deadNodes.has(node);
  const candidates = new Map<string, PodRef & { readonly node: string }>();
  const last = new Set<string>();
  for (const group of Map.groupBy(slices, (slice) => slice.group).values()) {
    const endpoints = group.flatMap((slice) => slice.endpoints);
    const hasSurvivor = endpoints.some(({ node }) => !isDead(node));
    for (const { node, pod } of endpoints) {
      if (pod === null || !isDead(node)) continue;
      candidates.set(pod.uid, { ...pod, node });
      if (!hasSurvivor) last.add(pod.uid);
    }
  }
  // If more than half of the nodes seem dead, the voters' own network is the likelier cause, so no
  // pod is marked.
  const isMost = 2 * deadNodes.size > memberNodes;
  const all = [...candidates.values()];
  const isKept = ({ uid }: PodRef): boolean => isMost || last.has(uid);
  return {
    pods: all.filter((pod) => !isKept(pod)),
    nodes: [...deadNodes].sort().map((name) => {
      const keptPods = all.filter((pod) => pod.node === name && isKept(pod)).length;
      const reason = isMost ? 'most-nodes' : 'last-endpoints';
      return { name, keptPods, keptBecause: keptPods === 0 ? null : reason };
    }),
  };
}
