/** Which BGP sessions use graceful restart (RFC 4724), which applies to all their routes. Pure. */
import type { Millis } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import { type Announcement, type BgpPeerSpec, isAmong } from './routing.ts';
import type { Spec } from './spec.ts';

/**
 * How long a router keeps a host's routes after the session has dropped. That is enough to replace
 * the agent's pod, but the routes of a host that has halted stay just as long.
 */
export const RESTART_MS: Millis = 60_000;

export function isSentTo(peer: BgpPeerSpec, { announce, peers }: Announcement): boolean {
  return announce === 'bgp' && (peers === undefined || isAmong(peers, peer));
}

/**
 * Why graceful restart cannot be used with this peer, or null. The obstacle is a VIP or pool whose
 * routes the peer receives, and must not keep while the agent is down. That includes a
 * control-plane VIP even in ECMP mode, because a host does not serve it without its agent.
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
  // Several peers can have one address, each for other hosts.
  return [...new Set(warnings)];
}

export function restartsGracefully(peer: BgpPeerSpec, spec: Spec): boolean {
  return peer.gracefulRestart === true && restartObstacle(peer, spec) === null;
}
