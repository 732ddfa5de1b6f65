/**
 * Decides which BGP sessions use graceful restart (RFC 4724). With it, a router keeps a host's
 * routes for a while after the session has dropped. It applies to all routes of a session, so each
 * of those routes must be safe to keep. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import { type Announcement, type BgpPeerSpec, isAmong } from './routing.ts';
import type { Spec } from './spec.ts';

/**
 * How long a router keeps a host's routes after the session has dropped. This is long enough to
 * replace the agent's pod. The price is that the router also keeps sending traffic to a halted host
 * for this long.
 */
export const RESTART_MS: Millis = 60_000;

export function isSentTo(peer: BgpPeerSpec, { announce, peers }: Announcement): boolean {
  return announce === 'bgp' && (peers === undefined || isAmong(peers, peer));
}

/**
 * Why graceful restart cannot be used with this peer, or null if it can. It cannot if the peer
 * receives a route that it must not keep while the agent is down. Those are the routes of a pool
 * without ECMP, and of any control-plane VIP. A control-plane VIP counts even with ECMP, because a
 * host does not serve it without its agent.
 */
export function restartObstacle(peer: BgpPeerSpec, { vips, pools }: Spec): string | null {
  const vip = peer.owner === undefined && vips.find((it) => isSentTo(peer, it));
  if (vip) return `the control-plane VIP ${vip.address}`;
  const pool = pools?.find((it) => !it.ecmp && isSentTo(peer, it));
  return pool ? `pool ${pool.name}, whose VIPs have one holder` : null;
}

/**
 * Graceful restart is negotiated when a session opens. So a change that turns it on or off for a
 * peer restarts that peer's sessions, although the peer itself is unchanged. Returns a warning
 * for each such peer. Both specs must include the pools and peers that Kubernetes owns.
 */
export function sessionRestartWarnings(before: Spec, after: Spec): string[] {
  const unchanged = (after.bgp?.peers ?? []).filter(
    (peer) => peer.gracefulRestart && before.bgp?.peers.some((it) => sameData(it, peer)),
  );
  const warnings = unchanged.flatMap((peer) => {
    const [oldObstacle, newObstacle] = [
      restartObstacle(peer, before),
      restartObstacle(peer, after),
    ];
    if ((oldObstacle === null) === (newObstacle === null)) return [];
    const reason =
      newObstacle === null
        ? `on, because the peer no longer receives ${oldObstacle}`
        : `off, because the peer then receives ${newObstacle}`;
    return (
      `this change restarts all sessions with the BGP peer ${peer.name ?? peer.address}, ` +
      `which can break connections: it turns graceful restart ${reason}`
    );
  });
  // Several peers can have the same address if they apply to different hosts. Their warnings would
  // be identical, so duplicates are dropped.
  return [...new Set(warnings)];
}

export function restartsGracefully(peer: BgpPeerSpec, spec: Spec): boolean {
  return peer.gracefulRestart === true && restartObstacle(peer, spec) === null;
}
