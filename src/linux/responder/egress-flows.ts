/**
 * Finds the conntrack entries (*flows*) that contradict the egress rules. An egress rule gives the
 * outgoing connections of a Service's pods the Service's VIP as their source, and is said to
 * *cover* those pods. NAT is decided by a flow's first packet, so when the rules change, an
 * existing flow keeps its old source until its entry is deleted. Pure.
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
 * That includes a UDP flow that a remote host began by sending to the VIP. Whatever the pod later
 * sends to that host from its server port counts as a reply in that flow. Such packets would keep
 * the entry alive, and would still get the VIP as their source after the VIP has left this host.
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
 * Matches the flows whose source becomes wrong when the rules change from `before` to `rules`.
 * These are all flows of pods that are no longer covered, and the UDP flows of pods that are newly
 * covered. The TCP connections of newly covered pods are left alone, because a new source would
 * break them. Returns null if the change can affect no flow.
 *
 * @param before the previous rules, or null if they are unknown
 * @param vips all VIPs that conntrack entries may have as their source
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

/**
 * Matches the existing flows of the rule's pods that would get a different source if they began
 * now, under this rule.
 */
function untranslatedFlows({ address, hosts, networks, ports, singlePods }: EgressRule): FlowTest {
  const subnets = networks.flatMap((network) => parseSubnet(network) ?? []);
  return ({ client, to, answers, returnsTo }, protocol) => {
    if (returnsTo.address === address) {
      const isServed = ports.some((it) => it.protocol === protocol && it.port === client.port);
      return (
        isServed && returnsTo.port !== client.port && singlePods?.includes(client.address) === true
      );
    }
    // Keep a flow that goes to another Service and was not masqueraded. Its destination must be a
    // pod, since the CNI would have masqueraded it otherwise, and the egress rule does not
    // translate traffic to pods. Deleting the entry could only do harm, because the new entry might
    // lead to another pod.
    if (to.address !== answers.address && returnsTo.address === client.address) return false;
    const server = parseIp(answers.address);
    if (server === null || hosts.includes(answers.address)) return false;
    return !subnets.some((subnet) => subnetContains(subnet, server));
  };
}
