/** What the leader knows about a live member. */
import type { PoolRank, VipReport } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { rankSubject } from '../route-rank.ts';
import type { PathVip } from '../state/link-test.ts';
import type { ForwardingFault } from '../state/services.ts';
import type { Marks } from './maintenance.ts';

/** In a list of refusals: every VIP. */
export const allVips = '*';
/** Accompanies {@link allVips} if the member's responder has failed, and so serves nothing. */
export const responderFailed = '!';

/** A live member. */
export interface Host extends Marks {
  /**
   * `unconfirmed` has not reported to this leader yet: it keeps its VIPs and gets no more.
   * `steady` has been up for a while, and its `fault` has not changed in that time.
   */
  readonly stability: 'unconfirmed' | 'recent' | 'steady';
  /** Addresses and pool names that it cannot hold, or {@link allVips}. */
  readonly refuses: ReadonlySet<string>;
  readonly fault: ForwardingFault | null;
  /** VIPs with a local endpoint for which its service proxy has none. */
  readonly unserved: ReadonlySet<string>;
  /** Whether it can list its connections, without which a handover may lose some; if known. */
  readonly usesConntrack?: boolean | undefined;
  /** Whether its path to a member has passed the link self-test. Absent before the first. */
  readonly forwardsTo?: (id: NodeId, vip: PathVip) => boolean;
  readonly vips?: VipReport | undefined;
  /** By {@link rankSubject}, where it lacks BGP sessions. */
  readonly routeRanks?: ReadonlyMap<string, Omit<PoolRank, 'subject'>>;
}
