/**
 * Judges a gateway by whether it answers this host's ARP or NDP. The members notice a router's
 * outage and its return at different times, and that difference must not move a VIP. So a holder
 * counts as having lost the gateway only once all members would have noticed an outage. Likewise, a
 * possible next holder counts as having it only once all would have noticed its return. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { RouteRank } from '../../raft/types.ts';

export const CONFIRM_EVERY_MS: Millis = 5_000;
/**
 * The time until a change is certain. The kernel sends an ARP or NDP request each second, and gives
 * up on the gateway after three.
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
 * How this host ranks as a VIP's holder; lower is better. A silent gateway weighs only as much as
 * one lost BGP session out of several, because the clients on the link are still served.
 */
export function rankOf(liveness: Liveness | undefined): RouteRank {
  const { answers = false, lastedMs = 0 } = liveness ?? {};
  const lost = Number(!answers && lastedMs >= LOSS_COUNTS_AFTER_MS);
  return { current: lost, asHolder: lost, asSuccessor: Number(!answers || lastedMs < SETTLED_MS) };
}
