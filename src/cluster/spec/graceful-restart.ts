/** Which BGP sessions use graceful restart (RFC 4724), which applies to all their routes. Pure. */
import type { Millis } from '../../base/clock.ts';
import { type Announcement, type BgpPeerSpec, isAmong } from './routing.ts';
import type { Spec } from './spec.ts';

/** How long a router keeps the routes: enough to replace a pod, but also those of a halted host. */
export const RESTART_MS: Millis = 60_000;

export function isSentTo(peer: BgpPeerSpec, { announce, peers }: Announcement): boolean {
  return announce === 'bgp' && (peers === undefined || isAmong(peers, peer));
}

/**
 * What the peer receives but must not keep, or null. Even in ECMP mode, a host does not serve a
 * control-plane VIP without its agent.
 */
export function restartObstacle(peer: BgpPeerSpec, { vips, pools }: Spec): string | null {
  const vip = peer.owner === undefined && vips.find((it) => isSentTo(peer, it));
  if (vip) return `the control-plane VIP ${vip.address}`;
  const pool = pools?.find((it) => !it.ecmp && isSentTo(peer, it));
  return pool ? `pool ${pool.name}, whose VIPs have one holder` : null;
}

export function restartsGracefully(peer: BgpPeerSpec, spec: Spec): boolean {
  return peer.gracefulRestart === true && restartObstacle(peer, spec) === null;
}
