/**
 * Each pool and BGP peer has one owner. That is either the spec document, which the operator
 * applies, or a Kubernetes resource (an AddressPool or a BGPPeer). The replicated spec holds both
 * kinds, and lists the document's first. A change from one owner leaves the other owner's pools and
 * peers as they are.
 */
import { MAX_POOLS, poolContains, poolOverlaps } from './pools.ts';
import { type BgpPeerSpec, isSameSession, MAX_PEERS } from './routing.ts';
import type { PoolSpec, Spec } from './spec.ts';

/** The pools and peers that Kubernetes owns. */
export interface Resources {
  readonly pools: readonly PoolSpec[];
  readonly peers: readonly BgpPeerSpec[];
}

/** The command that replaces all pools and peers that Kubernetes owns. */
export interface SetResources extends Resources {
  readonly type: 'set-resources';
}

/**
 * The pools, peers and VIPs already in use, with which an AddressPool or BGPPeer must not collide.
 */
export interface Taken extends Resources {
  /** The control-plane VIPs. */
  readonly vips: readonly string[];
}

type Lists = Pick<Spec, 'pools' | 'bgp'>;

const isResource = ({ owner }: PoolSpec | BgpPeerSpec): boolean => owner === 'kubernetes';

export function resourcesOf({ pools = [], bgp }: Lists): Resources {
  return { pools: pools.filter(isResource), peers: bgp?.peers.filter(isResource) ?? [] };
}

export function isEmpty({ pools, peers }: Resources): boolean {
  return pools.length + peers.length === 0;
}

/** The part that `get spec` prints and `apply` replaces. */
export function withoutResources(spec: Spec): Spec {
  return withResources(spec, { pools: [], peers: [] });
}

export function withResources(spec: Spec, resources: Resources): Spec {
  if (isEmpty(resources) && isEmpty(resourcesOf(spec))) return spec;
  const { pools: _, bgp, ...rest } = spec;
  const own = takenBySpec(spec);
  const isReplaced = (pool: PoolSpec): boolean =>
    pool.deleted === true && own.pools.some(({ name }) => name === pool.name);
  const pools = [...own.pools, ...resources.pools.filter((pool) => !isReplaced(pool))];
  const peers = [...own.peers, ...resources.peers];
  return {
    ...rest,
    ...(pools.length > 0 && { pools }),
    ...(peers.length > 0 && { bgp: { ...bgp, peers } }),
  };
}

export function takenBySpec({ vips, pools = [], bgp }: Spec): Taken {
  return {
    vips: vips.map(({ address }) => address),
    pools: pools.filter((pool) => !isResource(pool)),
    peers: bgp?.peers.filter((peer) => !isResource(peer)) ?? [],
  };
}

/** Why a Kubernetes-owned pool cannot be added to `taken`, or null. */
export function poolConflict(pool: PoolSpec, { vips, pools }: Taken): string | null {
  const vip = vips.find((address) => poolContains(pool, address));
  if (vip !== undefined) return `includes the control-plane VIP ${vip}`;
  if (pools.some(({ name }) => name === pool.name)) return 'has the name of a pool in the spec';
  const other = pools.find((each) => poolOverlaps([each, pool]).length > 0);
  if (other !== undefined) {
    return isResource(other)
      ? `overlaps the AddressPool ${other.name}`
      : `overlaps the pool ${other.name} in the spec`;
  }
  return pools.length < MAX_POOLS ? null : `exceeds the limit of ${MAX_POOLS} pools`;
}

/** Why a Kubernetes-owned peer cannot be added to `taken`, or null. */
export function peerConflict(peer: BgpPeerSpec, { peers }: Taken): string | null {
  if (peers.some(({ name }) => name === peer.name)) return 'has the name of a peer in the spec';
  for (const other of peers.filter(({ address }) => address === peer.address)) {
    if (!isResource(other)) return `has the address of a peer in the spec, ${peer.address}`;
    if (isSameSession(peer, other)) {
      return `connects a host to ${peer.address}, as the BGPPeer ${other.name} does`;
    }
  }
  return peers.length < MAX_PEERS ? null : `exceeds the limit of ${MAX_PEERS} peers`;
}

/**
 * Describes the first pool or peer of Kubernetes that collides with the spec document; null if none
 * does.
 */
export function ownerConflict(spec: Spec): string | null {
  const pools = spec.pools?.filter(({ deleted }) => !deleted) ?? [];
  const resources = resourcesOf({ ...spec, pools });
  if (isEmpty(resources)) return null;
  if (pools.length > MAX_POOLS || (spec.bgp?.peers.length ?? 0) > MAX_PEERS) {
    const limits = `${MAX_POOLS} pools and ${MAX_PEERS} peers`;
    return `the spec and Kubernetes together have at most ${limits}`;
  }
  const taken = takenBySpec(spec);
  for (const pool of resources.pools) {
    const conflict = poolConflict(pool, taken);
    if (conflict !== null) return `the AddressPool ${pool.name} ${conflict}`;
  }
  for (const peer of resources.peers) {
    const conflict = peerConflict(peer, taken);
    if (conflict !== null) return `the BGPPeer ${peer.name} ${conflict}`;
  }
  return null;
}

export function ownerRefusal(conflict: string): { code: string; message: string; hint: string } {
  return {
    code: 'owned-by-kubernetes',
    message: `the spec would conflict with Kubernetes: ${conflict}`,
    hint: 'nothing was changed; edit or delete that resource with kubectl first',
  };
}
