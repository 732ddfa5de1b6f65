/**
 * Finds the conntrack entries that contradict the egress rules. Such a rule *covers* a Service's
 * pods, and gives their outgoing connections the Service's VIP as their source. NAT is decided by a
 * flow's first packet, so an entry keeps its source until it is deleted. Pure.
 */
import { parseIp } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { parseSubnet, subnetContains } from '../../base/subnet.ts';
import type { EgressRule } from '../../vip/responder.ts';
import type { Connection } from '../netlink/conntrack.ts';

export type Flow = Pick<Connection, 'client' | 'to' | 'answers' | 'returnsTo'>;
export type FlowTest = (flow: Flow, protocol: string) => boolean;

/**
 * Matches the flows that give a pod one of `vips` as its source, although no rule covers that pod.
 *
 * That includes a UDP flow that a remote host began by sending to the VIP. Whatever the pod sends
 * to that host from the port that it serves counts as a reply in that flow. It would keep the entry
 * alive, and keep the VIP as its source, after the VIP has left this host.
 */
export function uncoveredFlows(vips: ReadonlySet<string>, rules: readonly EgressRule[]): FlowTest {
  const pods = new Map(rules.map(({ address, pods }) => [address, new Set(pods)]));
  return ({ client, to, returnsTo: { address } }, protocol) => {
    if (client.address !== address)
      return vips.has(address) && !pods.get(address)?.has(client.address);
    return protocol === 'udp' && vips.has(to.address) && !pods.has(to.address);
  };
}

/**
 * Matches the flows whose source becomes wrong when the rules change from `before` to `rules`:
 * those of pods that are no longer covered, and the UDP flows of pods that now are. The TCP
 * connections of newly covered pods are left alone, because they would not survive a new source.
 * Returns null if the change can affect no flow.
 *
 * @param before null if unknown
 * @param vips all VIPs that conntrack may have as a source
 */
export function outdatedFlows(
  before: readonly EgressRule[] | null,
  rules: readonly EgressRule[],
  vips: ReadonlySet<string>,
): FlowTest | null {
  const former = new Map(before?.map((rule) => [rule.address, rule]));
  const gained = new Map<string, FlowTest>();
  let hasLoss = before === null || vips.size > rules.length;
  for (const rule of rules) {
    const old = former.get(rule.address);
    hasLoss ||= old?.pods.some((pod) => !rule.pods.includes(pod)) === true;
    const pods = rule.pods.filter((pod) => old === undefined || coversMore(old, rule, pod));
    const isUntranslated = pods.length > 0 ? untranslatedFlows(rule) : null;
    if (isUntranslated) for (const pod of pods) gained.set(pod, isUntranslated);
  }
  if (!hasLoss && gained.size === 0) return null;
  const isUncovered = uncoveredFlows(vips, rules);
  return (flow, protocol) =>
    isUncovered(flow, protocol) ||
    (protocol === 'udp' && gained.get(flow.client.address)?.(flow, protocol) === true);
}

function coversMore(old: EgressRule, rule: EgressRule, pod: string): boolean {
  const keptPorts = (it: EgressRule): unknown => (it.singlePods?.includes(pod) ? it.ports : []);
  return (
    !old.pods.includes(pod) ||
    old.gatewaySlot !== rule.gatewaySlot ||
    !sameData([old.interfaces, keptPorts(old)], [rule.interfaces, keptPorts(rule)]) ||
    old.networks.some((network) => !rule.networks.includes(network))
  );
}

/** Matches the flows of the rule's pods that it would give another source. */
function untranslatedFlows({ address, hosts, networks, ports, singlePods }: EgressRule): FlowTest {
  const subnets = networks.flatMap((network) => parseSubnet(network) ?? []);
  return ({ client, to, answers, returnsTo }, protocol) => {
    if (returnsTo.address === address) {
      const isServed = ports.some((it) => it.protocol === protocol && it.port === client.port);
      return (
        isServed && returnsTo.port !== client.port && singlePods?.includes(client.address) === true
      );
    }
    // Keep a flow to another Service that was not masqueraded. It goes to a pod, because no CNI
    // masquerades such traffic, so the rule would not translate it either. If the entry were
    // deleted, a new one could choose another pod.
    if (to.address !== answers.address && returnsTo.address === client.address) return false;
    const server = parseIp(answers.address);
    if (server === null || hosts.includes(answers.address)) return false;
    return !subnets.some((subnet) => subnetContains(subnet, server));
  };
}
