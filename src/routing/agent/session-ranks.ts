/**
 * Computes this host's *rank*: the number of BGP sessions that it lacks. The leader moves VIPs to
 * members that lack fewer. Pure.
 *
 * When a router restarts, its sessions end and return at slightly different times on each host.
 * That must not move a VIP, because the router may have kept its routes. So a lost session counts
 * against a holder only after a delay, and a new session counts for a possible successor only after
 * a delay.
 */
import type { Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';
import { UNROUTED } from '../../cluster/route-rank.ts';
import type { RouteRank } from '../../raft/types.ts';
import type { BgpPeer, BgpSessionStatus } from '../bgp/ports.ts';

/**
 * The delay before a lost session counts against a holder. If the router itself has failed, the
 * other members report the same loss in this time, so none of them looks better.
 */
export const LOSS_COUNTS_AFTER_MS: Millis = 1_000;
/**
 * The delay before a new session counts in favor of a possible successor. It is longer than the
 * pause between connection attempts, so that the other members have reconnected too by then.
 */
export const GAIN_COUNTS_AFTER_MS: Millis = 5_000;

interface Entry {
  readonly peer: BgpPeer;
  readonly isUp: boolean;
  /** The address families that the session carried when it was last up. */
  readonly families: readonly IpFamily[];
  /** When its last change of state begins to count. */
  readonly countsAt: Millis;
}

export class SessionRanks {
  #entries: readonly Entry[] = [];

  /**
   * Records the sessions' states. Returns when the next delay ends, or infinity if none is running.
   */
  observe(peers: readonly BgpPeer[], sessions: readonly BgpSessionStatus[], now: Millis): Millis {
    const known = new Map(this.#entries.map((entry) => [entry.peer.address, entry]));
    const byPeer = new Map(sessions.map((session) => [session.peer, session]));
    this.#entries = peers.map((peer) => {
      const before = known.get(peer.address) ?? firstEntry(peer, now);
      const session = byPeer.get(peer.address);
      const isUp = session?.state === 'established';
      const delayMs = isUp ? GAIN_COUNTS_AFTER_MS : lossDelayMs(peer, session);
      const countsAt = isUp === before.isUp ? before.countsAt : now + delayMs;
      return { peer, isUp, families: isUp ? session.families : before.families, countsAt };
    });
    return Math.min(...this.#entries.map(({ countsAt }) => countsAt).filter((at) => at > now));
  }

  /** @param only the addresses of the peers that count; all by default */
  rank(family: IpFamily, now: Millis, only?: readonly string[]): RouteRank {
    const entries = this.#entriesFor(family, only);
    const rankIf = (countsAsUp: (entry: Entry) => boolean): number => {
      const up = entries.filter(countsAsUp);
      const isRouted = up.some(({ families }) => families.includes(family));
      return isRouted ? entries.length - up.length : UNROUTED;
    };
    return {
      current: rankIf(({ isUp }) => isUp),
      asHolder: rankIf(({ isUp, countsAt }) => isUp || now < countsAt),
      asSuccessor: rankIf(({ isUp, countsAt }) => isUp && now >= countsAt),
    };
  }

  /** Whether a session that could carry the family is down. */
  awaitsSession(family: IpFamily, only?: readonly string[]): boolean {
    return this.#entriesFor(family, only).some(({ isUp }) => !isUp);
  }

  #entriesFor(family: IpFamily, only?: readonly string[]): readonly Entry[] {
    return this.#entries.filter(
      ({ peer }) =>
        only?.includes(peer.address) !== false && peer.families?.includes(family) !== false,
    );
  }
}

/**
 * The entry for a new peer. With graceful restart, the router may still have the routes of the
 * previous agent, so for a while the missing session does not count against a holder.
 */
function firstEntry(peer: BgpPeer, now: Millis): Entry {
  if (peer.restartMs === undefined) return { peer, isUp: false, families: [], countsAt: now };
  return { peer, isUp: false, families: [4, 6], countsAt: now + GAIN_COUNTS_AFTER_MS };
}

/**
 * The delay before a lost session counts. If a router goes silent, the members notice at different
 * times, because their hold timers expire up to one keepalive interval (a third of the hold time)
 * apart. For a session that was lost in that way, the delay is longer by that interval.
 */
function lossDelayMs(peer: BgpPeer, session: BgpSessionStatus | undefined): Millis {
  const skewMs = session?.reason === 'hold-timer-expired' ? (peer.holdTimeSeconds * 1_000) / 3 : 0;
  return LOSS_COUNTS_AFTER_MS + skewMs;
}
