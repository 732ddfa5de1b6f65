/** Keeps a stopping agent's responder in place while clients may still send to this host. */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import type { AnnounceLink, VipPlacement } from '../../vip/ports.ts';
import { ROUTER_LAG_MS } from './ring.ts';

/** A stopping agent asks this many times whether its VIPs have a new holder, for 3 s in all. */
const LINGER_ROUNDS = 15;
/**
 * How long a stopping agent waits for a new holder's answer. It ignores a later answer, and asks
 * again in the next round.
 */
const LINGER_PROBE_MS: Millis = 25;
const LINGER_ROUND_MS: Millis = 175;

/**
 * For a stopping agent: waits up to 3 s until other hosts answer for all of the VIPs. Then waits a
 * little longer, until clients and routers have learned the new MACs.
 */
export async function untilAnsweredElsewhere(
  { clock, link }: { readonly clock: Clock; readonly link: AnnounceLink },
  vips: readonly VipPlacement[],
): Promise<void> {
  if (vips.length === 0) return;
  let waiting = vips;
  for (let round = 0; round < LINGER_ROUNDS && waiting.length > 0; round++) {
    const answered = new Set<string>();
    for (const [name, group] of Map.groupBy(waiting, (vip) => vip.interface)) {
      await link.probe(name, {
        addresses: group.map(({ address }) => address),
        waitMs: LINGER_PROBE_MS,
        skipsExcess: true,
        onAnswer: (it) => answered.add(it),
      });
    }
    waiting = waiting.filter(({ address }) => !answered.has(address));
    if (waiting.length > 0) await sleep(clock, LINGER_ROUND_MS);
  }
  // A router can miss the new holder's first announcements, or apply them late, and meanwhile still
  // sends to this host. If no VIP got any answer, the rounds above have already taken long enough.
  if (waiting.length < vips.length) await sleep(clock, ROUTER_LAG_MS);
}
