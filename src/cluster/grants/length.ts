/**
 * How long a grant lasts.
 *
 * When a holder dies, its Service VIPs cannot move until its grant has expired, so a short grant
 * means a fast failover. But only a leader renews grants, so a grant must outlast an election.
 * Otherwise the death of the leader would interrupt the VIPs of every healthy member.
 *
 * The unit for elections is the *promise*: the time for which a voter refuses to elect another
 * leader after a heartbeat. A grant of less than 1 s is called *short*.
 */
import { MANY_SERVICE_VIPS } from '../../base/thresholds.ts';
import { idleHeartbeatMs } from '../../raft/config.ts';
import type { Millis, Timing } from '../../raft/types.ts';
import { hasLargeSpec } from '../standby/need.ts';
import { DEFAULT_GRANT_MS } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';
import { leaseMs } from '../timing/timing.ts';

/**
 * A grant lasts at least this many promises. If the leader dies, one promise passes before an
 * election can begin. The other two leave time for the election, and a reserve.
 */
const PROMISES_PER_GRANT = 3;
/**
 * When the leader dies, a member's grant must last for one promise, and for about this many
 * heartbeat intervals more. The first interval has already passed since the member last requested a
 * grant. The election takes the second, the new leader's first heartbeat takes the third, and the
 * fourth brings the new grant.
 */
const ROUNDS_PER_FAILOVER = 4;
/**
 * A client retransmits a lost SYN after 1 s. With a grant of this length, the VIPs of a dead holder
 * are back just in time for that retransmission.
 */
const SHORT_GRANT_MS: Millis = 730;

export function isShortGrant(grantMs: Millis): boolean {
  return grantMs < DEFAULT_GRANT_MS;
}

/**
 * Whether a new leader may shorten its wait for the grants of the previous leader. A leader makes
 * each short grant end within one grant length of its last contact with the quorum (rule G7 in
 * docs/design/grants.md). The new leader can then count from that contact, and not from its own
 * election.
 */
export function hasShortGrants(state: ClusterState): boolean {
  const { grantMs = DEFAULT_GRANT_MS } = state.services ?? {};
  return isShortGrant(grantMs);
}

/**
 * Whether the cluster may use short grants. The agent's main thread renews the grants, and with
 * many VIPs or a large spec that thread pauses for so long that a short grant could run out.
 */
export function mayShortenGrants(state: ClusterState): boolean {
  const isLarge =
    (state.services?.allocations.size ?? 0) > MANY_SERVICE_VIPS || hasLargeSpec(state);
  return !isLarge;
}

export function grantLengthMs({ promiseMs }: Timing, mayBeShort = false): Millis {
  const leastMs = mayBeShort ? SHORT_GRANT_MS : DEFAULT_GRANT_MS;
  return Math.max(leastMs, Math.ceil(PROMISES_PER_GRANT * promiseMs));
}

/**
 * How much of a member's grant would be left when the next grant arrives, if the leader died and
 * were replaced at once. So if a leader hangs, its replacement can be delayed by this long before
 * healthy members lose their VIPs. Negative if even an immediate election takes longer than a
 * grant.
 */
export function grantSlackMs(timing: Timing, mayBeShort: boolean): Millis {
  const failoverMs =
    timing.promiseMs + timing.jitterMs + ROUNDS_PER_FAILOVER * idleHeartbeatMs(timing);
  return leaseMs(grantLengthMs(timing, mayBeShort)) - failoverMs;
}
