/**
 * The replicated findings of the Service probe (services/probe), which tests as a client whether
 * each member serves the Service VIPs.
 */
import { abridged } from '../../base/words.ts';
import type { NodeId } from '../../raft/types.ts';

/** The VIPs of one pool and IP family, which share a path through each node. */
export interface ProbeGroup {
  readonly pool: string;
  readonly isIpv6: boolean;
}

export interface ProbeFailure extends ProbeGroup {
  readonly id: NodeId;
  /**
   * - `syn`: the member does not answer a SYN that another member answers.
   * - `arp`: as a holder, it did not answer ARP or NDP.
   */
  readonly kind: 'syn' | 'arp';
  /** The sampled VIPs that failed. */
  readonly addresses: readonly string[];
  /** The failure applies to all VIPs of the group, and not only to `addresses`. */
  readonly isGeneral: boolean;
  /**
   * Set if the member seems to fail for the whole group, but a NetworkPolicy may be the cause. The
   * failure then applies to all VIPs of the group except those of `Local` Services. A `Local` VIP
   * is still affected if it is listed in `addresses`.
   */
  readonly sparesLocal?: true;
}

export interface ProbeFindings {
  readonly failures: readonly ProbeFailure[];
  /**
   * The VIPs that answer on no member, although they should: their Service has a ready endpoint,
   * and no `loadBalancerSourceRanges` that could exclude the probe.
   */
  readonly silent: readonly string[];
}

export const noFindings: ProbeFindings = { failures: [], silent: [] };

interface Tenant {
  readonly key: string;
  readonly ports: readonly { readonly protocol: string }[];
}

interface PoolVip {
  readonly address: string;
  readonly pool: string;
  readonly localMembers: readonly NodeId[] | null;
  readonly services?: readonly Tenant[];
}

/** The namespace of the Service whose port is probed. Its pods decide whether a SYN is answered. */
export function tenantOf(vip: { readonly services: readonly Tenant[] } | undefined): string {
  const probed = vip?.services.find(hasTcp);
  return (probed ?? vip?.services[0])?.key.split('/', 1)[0] ?? '';
}

function hasTcp({ ports }: Tenant): boolean {
  return ports.some(({ protocol }) => protocol === 'tcp');
}

function covers({ addresses, isGeneral, sparesLocal }: ProbeFailure, vip: PoolVip): boolean {
  if (addresses.includes(vip.address)) return true;
  if (!sparesLocal || vip.localMembers === null) return isGeneral;
  // The VIP of a `Local` Service is normally spared, and judged by its own probe. But without a TCP
  // port it cannot be probed, and would stay on this failing member forever. So the failure applies
  // to such a VIP, provided that it can move to another node that has one of its pods.
  return vip.localMembers.length > 1 && vip.services?.some(hasTcp) === false;
}

function isInGroup({ address, pool }: PoolVip, group: ProbeGroup): boolean {
  return pool === group.pool && address.includes(':') === group.isIpv6;
}

/**
 * The probe failure that shows that clients would not reach the VIP through this member. If there
 * are failures of both kinds, the one of kind `syn` is returned.
 */
export function probeFailureOf(
  { probes }: { readonly probes?: ProbeFindings | undefined },
  id: NodeId,
  vip: PoolVip,
): ProbeFailure | undefined {
  return probes?.failures.find((it) => it.id === id && isInGroup(vip, it) && covers(it, vip));
}

/** Completes a sentence about the member, such as "n1 holds it, but ...". */
export function probeReason({ kind, addresses, isIpv6 }: ProbeFailure): string {
  const causes = ' (it may drop forwarded packets, or a NetworkPolicy may exclude the nodes)';
  return kind === 'syn'
    ? `it does not answer probes for ${abridged(addresses)} that another node answers${causes}`
    : `it did not answer ${isIpv6 ? 'NDP' : 'ARP'} requests for ${abridged(addresses)}`;
}
