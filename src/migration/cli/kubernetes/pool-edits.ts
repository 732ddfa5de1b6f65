/** Adds the migrated pools and routing settings to a spec, and removes them. Pure. */
import { nowhere } from '../../../base/interface-selector.ts';
import {
  type Announcement,
  announcements,
  isSameSession,
  type RoutingSpec,
  withoutAnnouncement,
} from '../../../cluster/spec/routing.ts';
import type { PoolSpec, Spec } from '../../../cluster/spec/spec.ts';

/**
 * Returns a *parked* copy of a VIP or pool: one that can be in the spec without any member
 * announcing it.
 */
export function parked<T extends Announcement & Pick<PoolSpec, 'interfaces'>>(
  subject: T,
): Omit<Omit<T, 'interfaces'>, keyof Announcement> {
  const { interfaces, ...rest } = subject;
  return { ...withoutAnnouncement(rest), interface: nowhere };
}

export function withPools(spec: Spec, pools: readonly PoolSpec[]): Spec {
  const others =
    withoutPools(
      spec,
      pools.map(({ name }) => name),
    ).pools ?? [];
  return pools.length === 0 ? spec : { ...spec, pools: [...others, ...pools] };
}

export function withoutPools({ pools = [], ...spec }: Spec, names: readonly string[]): Spec {
  const others = pools.filter(({ name }) => !names.includes(name));
  return { ...spec, ...(others.length > 0 && { pools: others }) };
}

/**
 * Lets the Services that already use a control-plane VIP's address share that VIP, by listing them
 * in its `services`.
 */
export function withVipServices<T extends Pick<Spec, 'vips'>>(
  spec: T,
  users: readonly { readonly key: string; readonly ingress: readonly string[] }[],
): T {
  const vips = spec.vips.map((vip) => {
    const keys = users.filter(({ ingress }) => ingress.includes(vip.address)).map(({ key }) => key);
    const services = [...new Set([...(vip.services ?? []), ...keys])];
    return keys.length === 0 ? vip : { ...vip, services };
  });
  return { ...spec, vips };
}

/**
 * Adds the migrated BGP peers and route settings to the spec. A peer that the spec already has
 * keeps its present settings.
 */
export function withRouting(spec: Spec, { bgp, routes }: RoutingSpec): Spec {
  const known = spec.bgp?.peers ?? [];
  const added = bgp?.peers.filter((peer) => !known.some((each) => isSameSession(each, peer)));
  return {
    ...spec,
    ...(added && { bgp: { peers: [...known, ...added] } }),
    ...(routes && { routes }),
  };
}

/**
 * Removes the BGP peers and route settings if no VIP or pool uses them. A router accepts only one
 * BGP session from each host, so an unused session of Holdfast's would keep kube-vip or MetalLB
 * from connecting after a rollback.
 */
export function withoutIdleRouting({ bgp, routes, ...spec }: Spec): Spec {
  const used = new Set(announcements(spec).map(({ announce }) => announce));
  return {
    ...spec,
    ...(bgp && used.has('bgp') && { bgp }),
    ...(routes && used.has('route') && { routes }),
  };
}
