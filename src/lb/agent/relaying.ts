/**
 * Derives this host's settings for the `relay` data path, and the exceptions that the fence must
 * make so that relayed packets reach a host that does not hold the VIP.
 */
import { sameMembers } from '../../base/sets.ts';
import type { FrontendDuty } from '../../cluster/assign.ts';
import type { Relayed } from '../../linux/fence/host-fence.ts';
import { FRONTENDS_MAX } from '../../linux/relay/maps.ts';
import type { PlacedVip } from '../../vip/agent/placement.ts';
import { type SourceCheck, sourceCheck } from '../allowed-sources.ts';
import { asksToRelay, isRelayable } from '../data-path.ts';
import type { DesiredFrontend } from '../ports.ts';

/**
 * Adds to each frontend the interface on which it relays, or the reason why it cannot. The relay
 * uses the VIP's link, so a host without that link does not relay. Nor does a host that has given
 * the VIP up because another host claims it, even if this host's lease is still valid.
 */
export function linked(
  frontends: readonly FrontendDuty[],
  placed: readonly Pick<PlacedVip, 'address' | 'interface' | 'problem'>[],
): readonly DesiredFrontend[] {
  let relayed = 0;
  const places = new Map(placed.map((place) => [place.address, place]));
  return frontends.map(({ relay, ...frontend }) => {
    if ('problem' in relay) return { ...frontend, relay };
    // The frontend counts toward the limit even if this host cannot relay it. That way, all members
    // agree on which frontends are over the limit.
    if (asksToRelay(frontend) && ++relayed > FRONTENDS_MAX) {
      return { ...frontend, relay: { problem: `it is limited to ${FRONTENDS_MAX} frontends` } };
    }
    const place = places.get(frontend.address);
    if (place === undefined || place.interface === null || place.problem !== null) {
      const problem = place?.problem ?? 'this host has no interface for the VIP';
      return { ...frontend, relay: { problem } };
    }
    return { ...frontend, relay: { ...relay, link: place.interface } };
  });
}

/**
 * The VIPs and the members' MACs for which the fence lets relayed packets through. Only VIPs with a
 * frontend that can be relayed are included: a host with IP forwarding would route the packets for
 * any other VIP back onto the link. Returns `before` if nothing has changed.
 * @param before the previous result. Its VIPs stay included, so that established connections
 *   survive a change of data path or this host's removal from the cluster.
 */
export function relayedIn(frontends: readonly DesiredFrontend[], before: Relayed): Relayed {
  const vips = new Set(before.vips);
  const macs = new Set<string>();
  for (const frontend of frontends) {
    const { address, protocol, relay } = frontend;
    if (protocol !== 'tcp' || relay === undefined || 'problem' in relay) continue;
    if (!vips.has(address) && !isRelayable(frontend)) continue;
    vips.add(address);
    for (const mac of relay.macs) macs.add(mac);
  }
  if (macs.size === 0) return vips.size === before.vips.size ? before : { ...before, vips };
  return sameMembers(vips, before.vips) && sameMembers(macs, before.macs) ? before : { vips, macs };
}

/**
 * Decides which source address a client uses when it runs on the holder and connects to a VIP that
 * can be relayed. It should use the host's address instead of the VIP, unless an `allowedSources`
 * list would reject that address. In that case it keeps the VIP, which every list admits.
 * @returns for each such VIP, a function that tells whether all its lists admit a host address
 */
export function sourceRoutedIn(
  frontends: readonly DesiredFrontend[],
): ReadonlyMap<string, SourceCheck> {
  const routed = new Map<string, SourceCheck>();
  for (const [vip, all] of Map.groupBy(frontends, ({ address }) => address)) {
    if (!all.some(isRelayable)) continue;
    // The lists can be long, so they are parsed only when the check is called, which happens on the
    // holder, and only once per source address.
    const verdicts = new Map<string, boolean>();
    routed.set(vip, (source) => {
      const isAllowed =
        verdicts.get(source) ??
        all.every(({ allowedSources }) => sourceCheck(allowedSources)?.(source) ?? true);
      verdicts.set(source, isAllowed);
      return isAllowed;
    });
  }
  return routed;
}
