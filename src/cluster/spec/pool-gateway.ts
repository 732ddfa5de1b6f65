/**
 * Parses and validates a pool's gateways, the routers through which its VIPs reply to clients in
 * other subnets.
 */
import { nowhere } from '../../base/interface-selector.ts';
import { canonicalIp, type IpFamily, ipFamily, isLinkLocal6 } from '../../base/ip.ts';
import { firstAddresses, poolContains } from './pools.ts';
import type { PoolSpec } from './spec.ts';
import { reservedInSubnet, type Subnets, vipProblem } from './vip-address.ts';

export interface Gateway {
  readonly family: IpFamily;
  readonly address: string;
  /** The prefix length of the gateway's subnet, for hosts that have no address in that subnet. */
  readonly prefixLength: number | null;
}

/** Parses `ADDRESS` or `ADDRESS/LENGTH`; null for anything else. */
export function parseGateway(text: string): Gateway | null {
  const [, host = '', length] = /^([^/]+)(?:\/([1-9]\d{0,2}))?$/.exec(text.trim()) ?? [];
  const address = canonicalIp(host);
  const family = address === null ? null : ipFamily(address);
  if (address === null || family === null) return null;
  const prefixLength = length === undefined ? null : Number(length);
  return (prefixLength ?? 0) > (family === 4 ? 32 : 128) ? null : { family, address, prefixLength };
}

/** Why `text` cannot be a gateway, or null. */
export function gatewayProblem(text: string): string | null {
  const gateway = parseGateway(text);
  if (gateway === null) return 'must be an address, such as 10.0.5.1 or 10.0.5.1/24';
  return isLinkLocal6(gateway.address) ? null : vipProblem(gateway.address);
}

/** Why a gateway's address, although valid, is probably not that of a router; null if it may be. */
export function unlikelyRouter(
  address: string,
  subnets: Subnets['addresses'],
  memberAddresses: readonly string[],
): string | null {
  if (memberAddresses.includes(address)) return "is a member's own address";
  return reservedInSubnet(address, subnets);
}

/**
 * Warns of each gateway of the pool that is probably no router.
 * @param hostAddresses this member's own addresses, each as `ADDRESS/LENGTH`
 */
export function gatewayWarnings(pool: PoolSpec, hostAddresses: readonly string[]): string[] {
  const own = hostAddresses.flatMap((text) => parseGateway(text) ?? []);
  const ownAddresses = own.map(({ address }) => address);
  return gatewaysOf(pool).flatMap((gateway) => {
    const subnets = [gateway, ...own].flatMap(({ address, prefixLength }) =>
      prefixLength === null ? [] : { address, prefixLength },
    );
    const what = unlikelyRouter(gateway.address, subnets, ownAddresses);
    return what === null ? [] : `gateway ${gateway.address} ${what}; name the link's router`;
  });
}

export function gatewaysOf(pool: { readonly gateway?: readonly string[] | undefined }): Gateway[] {
  return (pool.gateway ?? []).flatMap((text) => parseGateway(text) ?? []);
}

export const MAX_SLOTS = 63;

/**
 * Gives each pool that has a gateway a number, which selects the pool's packet mark and routing
 * table. The number is a hash of the pool's name, so that it stays the same after a restart and
 * when other pools change.
 */
export function gatewaySlots(pools: readonly PoolSpec[] = []): ReadonlyMap<string, number> {
  const slots = new Map<string, number>();
  const names = pools.filter(({ gateway }) => gateway !== undefined).map(({ name }) => name);
  for (const name of names.slice(0, MAX_SLOTS)) {
    const taken = new Set(slots.values());
    let slot = [...name].reduce((sum, it) => (sum * 31 + it.charCodeAt(0)) % MAX_SLOTS, 0) + 1;
    while (taken.has(slot)) slot = (slot % MAX_SLOTS) + 1;
    slots.set(name, slot);
  }
  return slots;
}

interface Draft {
  readonly addresses: readonly string[];
  readonly gateway?: readonly string[] | undefined;
  readonly interface?: string | undefined;
  readonly interfaces?: readonly string[] | undefined;
  readonly announce?: string | undefined;
  readonly dhcp?: boolean | undefined;
}

export function gatewayProblems(pools: readonly Draft[] = []): string[] {
  return pools.flatMap((pool, index) => {
    const gateways = gatewaysOf(pool);
    if (gateways.length === 0) return [];
    const path = `spec.pools[${index}]`;
    const selectors = new Set(pool.interfaces ?? [pool.interface]);
    const problems = gateways.flatMap((gateway) => addressProblem(pool, gateway) ?? []);
    if (new Set(gateways.map(({ family }) => family)).size < gateways.length)
      problems.push('give one address for each IP family');
    if (selectors.size > 1) problems.push(`contradicts ${path}.interfaces; name one interface`);
    if (selectors.has(nowhere)) problems.push(`needs an interface other than ${nowhere}`);
    if ((pool.announce ?? 'arp') !== 'arp')
      problems.push(
        `contradicts ${path}.announce; replies from routed VIPs follow the host's routes`,
      );
    return problems.map((problem) => `${path}.gateway: ${problem}`);
  });
}

function addressProblem(pool: Draft, { family, address, prefixLength }: Gateway): string | null {
  if (poolContains(pool, address)) return `${address} is one of the pool's addresses; leave it out`;
  const isUsed = pool.dhcp
    ? family === 4
    : firstAddresses(pool).some((it) => ipFamily(it) === family);
  if (!isUsed) return `the pool has no IPv${family} addresses for ${address}`;
  if (prefixLength !== null && isLinkLocal6(address))
    return `${address} is link-local, so it takes no prefix length`;
  return null;
}
