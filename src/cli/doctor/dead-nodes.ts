/**
 * Checks, before any node has died, whether this node could steer connections away from a dead
 * node's pods. Pure.
 */
import { abridged } from '../../base/words.ts';
import { marksOption } from '../../cluster/status/dead-nodes.ts';
import { type Check, ok, warn } from './check.ts';
import type { DoctorFacts, SteeringFacts } from './facts.ts';

const name = 'dead-nodes';

interface Remark {
  readonly message: string;
  /**
   * The remedy. Null if nothing is wrong, or if the operator has already done all that can be done.
   */
  readonly hint: string | null;
}

export function deadNodeChecks({
  deadNodes,
  inPod = false,
}: Pick<DoctorFacts, 'deadNodes' | 'inPod'>): readonly Check[] {
  if (deadNodes == null) return [];
  if ('unknown' in deadNodes)
    return [warn(name, `not checked: ${deadNodes.unknown}`, 'see `holdfast kubernetes status`')];
  const { avoids, marks, steering, filteredKubelets, nodesWithoutMember } = deadNodes.value;
  if (!avoids) return [ok(name, 'steering is turned off by --no-avoid-dead-nodes')];
  // `option` says how to turn on `--mark-dead-pods`. In a pod it names both the Helm chart's value
  // and the command, because the pod may have been installed with or without the chart.
  const option = inPod ? `${marksOption(true)}, or ${marksOption(false)}` : marksOption(false);
  const remarks = [ownRemark(steering, marks ? null : option)];
  if (filteredKubelets.length > 0) {
    remarks.push({
      message:
        `the kubelet's port is filtered or closed on ${abridged(filteredKubelets)}, ` +
        'so a shutdown there cannot be told from a stopped agent',
      hint: "open the kubelet's port between the members",
    });
  }
  if (nodesWithoutMember.length > 0) {
    remarks.push({
      message:
        'Nodes without a member neither steer nor are avoided ' +
        `(${abridged(nodesWithoutMember)})`,
      hint: 'run a speaker on every Node',
    });
  }
  const message = remarks.map((it) => it.message).join('; ');
  const hint = remarks.flatMap((it) => it.hint ?? []).join('; ');
  return [hint === '' ? ok(name, message) : warn(name, message, hint)];
}

/**
 * Says whether this node can steer new connections away from a dead node's pods. If it cannot, the
 * fallback is `--mark-dead-pods`, with which the controller marks those pods as not ready in
 * Kubernetes.
 *
 * @param marks how to turn that option on; null if it is on
 */
function ownRemark(steering: SteeringFacts | null, marks: string | null): Remark {
  if (steering === null)
    return { message: 'this host is no Node, so it need not steer', hint: null };
  const cannot = (cause: string, hint: string | null): Remark => ({
    message: `this node ${hint === null ? 'relies on marks' : 'could not steer'}, because ${cause}`,
    hint,
  });
  const { hasProxy, hasCilium, hasSettings, rulesError } = steering;
  if (rulesError !== null)
    return cannot(`its rules do not load (${rulesError})`, "check nft and the kernel's modules");
  if (hasCilium) return cannot('Cilium translates the connections of pods itself', marks);
  if (!hasProxy) return cannot('kube-proxy has no iptables, nftables or IPVS rules', marks);
  if (!hasSettings)
    return cannot(
      'kube-proxy serves no /configz on port 10249',
      "set kube-proxy's metricsBindAddress to 127.0.0.1:10249",
    );
  return { message: "this node could steer connections away from a dead node's pods", hint: null };
}
