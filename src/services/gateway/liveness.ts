/**
 * Judges a pool's gateway by whether it answers this host's ARP or NDP. A host that the gateway
 * does not answer is a worse holder for the pool's VIPs. Pure.
 *
 * When the gateway itself fails or returns, the members notice that at different times. For a
 * moment some would look better than others, and a VIP would move for nothing. So a holder counts
 * as having lost the gateway only once all members would have noticed an outage. Likewise, a
 * possible next holder counts as reaching the gateway only once all would have noticed its return.
 */
import type { Millis } from '../../base/clock.ts';
import type { RouteRank } from '../../raft/types.ts';

export const CONFIRM_EVERY_MS: Millis = 5_000;
/**
 * How long it takes until every member has noticed that the gateway has failed or returned. The
 * kernel sends an ARP or NDP request each second, and gives up on the gateway after three requests.
 */
const SETTLED_MS: Millis = 5_000;
const LOSS_COUNTS_AFTER_MS: Millis = CONFIRM_EVERY_MS + SETTLED_MS;

export interface Liveness {
  readonly answers: boolean;
  readonly since: Millis;
  readonly lastedMs: Millis;
}

export function observe(before: Liveness | undefined, answers: boolean, now: Millis): Liveness {
  const since = before?.answers === answers ? before.since : now;
  return { answers, since, lastedMs: now - since };
}

export function isSilent(liveness: Liveness | undefined): boolean {
  return liveness?.answers === false && liveness.lastedMs >= SETTLED_MS;
}

/**
 * How this host ranks as a VIP's holder; lower is better. A silent gateway is only a small penalty,
 * the same as losing one of several BGP sessions, because the host can still serve the clients on
 * its own link.
 */
export function rankOf(liveness: Liveness | undefined): RouteRank {
  const { answers = false, lastedMs = 0 } = liveness ?? {};
  const lost = Number(!answers && lastedMs >= LOSS_COUNTS_AFTER_MS);
  return { current: lost, asHolder: lost, asSuccessor: Number(!answers || lastedMs < SETTLED_MS) };
}
