/**
 * Ranks this host by its BGP sessions. When a router restarts, its sessions end and return at
 * slightly different times on each host, which must not move a VIP: the router may have kept its
 * routes. A holder's loss therefore counts after a delay, and so does a successor's gain. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';
import { UNROUTED } from '../../cluster/route-rank.ts';
import type { RouteRank } from '../../raft/types.ts';
import type { BgpPeer, BgpSessionStatus } from '../bgp/ports.ts';

/** Long enough for the other members to report the same loss. */
export const LOSS_COUNTS_AFTER_MS: Millis = 1_000;
/** Longer than the delay between connection attempts. */
export const GAIN_COUNTS_AFTER_MS: Millis = 5_000;

interface Entry {
  readonly peer: BgpPeer;
  readonly isUp: boolean;
  /** Those that it carried when it was last up. */
  readonly families: readonly IpFamily[];
  /** When its last change of state begins to count. */
  readonly countsAt: Millis;
}

export class SessionRanks {
  #entries: readonly Entry[] = [];

  /** Returns the next time at which a rank may change by itself, or infinity. */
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

/** After a graceful restart, the router has the routes before the first session is up. */
function firstEntry(peer: BgpPeer, now: Millis): Entry {
  if (peer.restartMs === undefined) return { peer, isUp: false, families: [], countsAt: now };
  return { peer, isUp: false, families: [4, 6], countsAt: now + GAIN_COUNTS_AFTER_MS };
}

/** The members' hold timers expire up to one keepalive interval apart. */
function lossDelayMs(peer: BgpPeer, session: BgpSessionStatus | undefined): Millis {
  const skewMs = session?.reason === 'hold-timer-expired' ? (peer.holdTimeSeconds * 1_000) / 3 : 0;
  return LOSS_COUNTS_AFTER_MS + skewMs;
}
