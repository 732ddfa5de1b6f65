/** Chooses the kubelets that the leader probes when their member falls silent. Pure. */

import { ipFamily } from '../../base/ip.ts';
import type { MemberKubelet } from '../../cluster/avoidance.ts';
import type { ControllerConfig } from './protocol.ts';
import { assumedPort, type KubeNode, type Topology } from './topology.ts';

/**
 * Returns the kubelets of the members' Nodes. A node stays on the list for as long as it has a
 * ready endpoint, even if an operator has deleted its Node or removed its member. The node must
 * still be avoided then, because Kubernetes takes another minute to remove its pods from their
 * Services.
 *
 * @param hasServices whether any Service has a VIP. If so, the kubelets are probed even if avoiding
 *   dead nodes is turned off, because `status` still reports dead nodes.
 */
export function watchedKubelets(
  { connection, deadNodes, members }: ControllerConfig,
  topology: Topology,
  nodes: readonly KubeNode[],
  hasServices: boolean,
): readonly MemberKubelet[] {
  const avoids = connection.ignoresDeadNodes !== true;
  if (!avoids && !hasServices && connection.marksDeadPods !== true) return [];
  const current = topology.kubelets();
  const known = deadNodes?.kubelets ?? [];
  // If the leader's agent has restarted since a Node was deleted, it has forgotten that Node's
  // kubelet. It then assumes the kubelet's default port at the member's address.
  const forgotten = (connection.memberNodes ?? []).flatMap(({ id, node }) => {
    const address = members.find((it) => it.id === id)?.address ?? '';
    const isKnown = known.some((it) => it.node === node);
    return isKnown || ipFamily(address) === null ? [] : { id, node, address, ...assumedPort };
  });
  const former = [...known, ...forgotten].filter(
    ({ id, node }) =>
      !current.some((it) => it.node === node || it.id === id) &&
      (deadNodes?.suspected.includes(node) || !nodes.some(({ name }) => name === node)) &&
      topology.isServedBy(node),
  );
  return [...current, ...former];
}
