/** Chooses the interface on which to reach a DHCP server or a gateway. Pure. */
import { ipFamily } from '../base/ip.ts';
import { isNear, placeVip } from '../vip/interface-choice.ts';
import type { Link } from '../vip/ports.ts';
import type { LanConfig } from './protocol.ts';

export function ipv4Subnets({ addresses }: Link): Link['addresses'] {
  return addresses.filter((it) => ipFamily(it.address) === 4 && it.prefixLength < 32);
}

/**
 * Finds the interface that `selector` matches. Without a selector, it takes the interface in the
 * subnet of `address`, else the one with the default route, else the only usable one. Both
 * `selector` and `address` may be empty.
 */
export function findLink(
  links: readonly Link[],
  selector: string,
  address: string,
): Link | undefined {
  if (selector !== '') {
    const placed = placeVip(address || '0.0.0.0', links, { wanted: selector });
    return links.find(({ name }) => 'interface' in placed && name === placed.interface);
  }
  const usable = links.filter(
    (link) => link.up && !link.loopback && link.mac !== null && ipv4Subnets(link).length > 0,
  );
  return (
    usable.find((link) => isNear(address, link)) ??
    usable.find(({ defaultRouteOf }) => defaultRouteOf.includes(4)) ??
    (usable.length === 1 ? usable[0] : undefined)
  );
}

/**
 * Chooses the selector of the interface on which to ask for an address. The first of these rules
 * that applies decides:
 *
 * 1. If `interfaces` in this host's agent.yaml has an entry for the address, that entry is used.
 * 2. For a VIP of the spec, `interface` in agent.yaml overrides the interface that the VIP names.
 * 3. For a pool's address, `interface` in agent.yaml overrides the pool's interface only if this
 *   host has no interface that matches the pool's.
 */
export function selectorOf(
  wanted: { readonly address: string; readonly pool: string; readonly interface: string },
  host: Pick<LanConfig, 'interface' | 'interfaces'>,
  links: readonly Link[],
): string {
  const { address, pool, interface: named } = wanted;
  const usesPool = pool !== '' && named !== '' && findLink(links, named, address) !== undefined;
  return host.interfaces[address] ?? (usesPool ? named : (host.interface ?? named));
}

export function requireLink(links: readonly Link[], selector: string, address: string): Link {
  const link = findLink(links, selector, address);
  if (link !== undefined) return link;
  throw new Error(
    selector === ''
      ? 'there is no IPv4 default route, so the interface must be named'
      : `no Ethernet interface matches ${selector}`,
  );
}
