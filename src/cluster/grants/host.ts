/**
 * What the leader knows about a live member when it decides which member holds which Service VIP.
 *
 * Each member sends the leader a *report* with every heartbeat ack. `Grantor.hosts` turns the
 * latest reports into one {@link Host} for each member that is *live*, which means that its reports
 * arrive and that it keeps up with the Raft log. The *service proxy* is the program that forwards a
 * Service's packets to its pods, usually kube-proxy.
 */
import type { PoolRank, VipReport } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import type { PathVip } from '../state/link-test.ts';
import type { ForwardingFault } from '../state/services.ts';
import type { Marks } from './maintenance.ts';

/**
 * A member reports the addresses and pools that it refuses to hold. This entry in that list refuses
 * every VIP, as when the member's agent is stopping.
 */
export const allVips = '*';
/**
 * A member adds this entry to its list of refusals, beside {@link allVips}, after an error has shut
 * down its responder, the eBPF program that answers for Service VIPs. A stopping agent also refuses
 * all VIPs, but its kernel may go on serving some of them. This entry lets the leader tell the two
 * cases apart.
 */
export const responderFailed = '!';

export interface Host extends Marks {
  /**
   * How far the leader can rely on the member:
   *
   * - `unconfirmed`: the member has not reported to this leader yet, or is still probing its
   *   service proxy for the first time. The member keeps its VIPs, and gets no more.
   * - `recent`: the member became live, or its `fault` changed, in the last 30 s.
   * - `steady`: the member has been live, with the same `fault`, for 30 s or longer.
   */
  readonly stability: 'unconfirmed' | 'recent' | 'steady';
  /** The addresses and pool names that the member cannot hold, or {@link allVips}. */
  readonly refuses: ReadonlySet<string>;
  readonly isDrained?: boolean;
  readonly isDrainForced?: true | undefined;
  /** What is wrong with the member's service proxy or Node; null if both are healthy. */
  readonly fault: ForwardingFault | null;
  /**
   * The VIPs of `Local` Services that have a pod on this member according to Kubernetes, while the
   * member's service proxy knows of no such pod. The proxy drops the traffic of these VIPs.
   */
  readonly unserved: ReadonlySet<string>;
  /**
   * Whether the service proxy keeps its connections in a conntrack table that the agent can read:
   * netfilter's, or Cilium's own. Without a list of those connections, a move of the VIP may reset
   * some of them. Undefined if the member does not recognize its proxy.
   */
  readonly usesConntrack?: boolean | undefined;
  /**
   * Whether this member can forward the VIP's packets to the member `id`, according to the link
   * self-test, which detects anti-spoofing filters. Absent until the first test has run.
   */
  readonly forwardsTo?: (id: NodeId, vip: PathVip) => boolean;
  /** What the member reports about single VIPs, such as those that it still has connections to. */
  readonly vips?: VipReport | undefined;
  /**
   * How many BGP sessions the member lacks, for each pool and IP family. `rankSubject` in
   * `../route-rank.ts` makes the key. A missing entry means that the member lacks none.
   */
  readonly routeRanks?: ReadonlyMap<string, Omit<PoolRank, 'subject'>>;
}
