/**
 * Finds *unmanaged* VIPs: those that were configured on this host outside Holdfast, by hand, by a
 * network daemon or by keepalived. Pure.
 *
 * Suppose that n1 holds the VIP, and that n2 has an unmanaged copy. The fence on n2 hides that copy
 * from the network, except during a boot, before the agent has started. But programs on n2 that
 * connect to the VIP reach n2 itself instead of n1.
 */
import { isOnlyAddress } from '../base/only-address.ts';
import type { Link, VipPlacement } from './ports.ts';

export interface UnmanagedVip extends VipPlacement {
  readonly prefixLength: number;
  /** Set if deleting this address would leave its interface without one, and cut the host off. */
  readonly isOnlyAddress?: true;
}

/**
 * Lists the copies of the VIPs that Holdfast has not added.
 *
 * @param ours the addresses that Holdfast has added. An interface can have a VIP twice, for example
 *   as Holdfast's /32 and as keepalived's /24.
 */
export function unmanagedOf(
  vips: readonly string[],
  links: readonly Link[],
  ours: readonly VipPlacement[],
): readonly UnmanagedVip[] {
  const oursByAddress = Map.groupBy(ours, ({ address }) => address);
  return links.flatMap(({ name, addresses }) => {
    const byAddress = Map.groupBy(addresses, ({ address }) => address);
    return vips.flatMap((address) => {
      const here = byAddress.get(address);
      if (here === undefined) return [];
      const own = oursByAddress.get(address)?.filter((vip) => vip.interface === name).length ?? 0;
      // Holdfast adds a /32 or /128, so its own copy sorts last, and the slice leaves it out.
      const foreign = here.sort((a, b) => a.prefixLength - b.prefixLength);
      return foreign.slice(0, Math.max(0, here.length - own)).map(({ prefixLength }) => ({
        address,
        interface: name,
        prefixLength,
        ...(isOnlyAddress(address, { addresses }, vips) && { isOnlyAddress: true as const }),
      }));
    });
  });
}

/** The remedy for the operator. `files` are the configuration files that name the address. */
export function unmanagedRemedy(unmanaged: UnmanagedVip, files: readonly string[]): string {
  const { address, prefixLength, interface: link } = unmanaged;
  if (unmanaged.isOnlyAddress) {
    return `it is the only address of ${link}, so use another VIP or give ${link} another address`;
  }
  const source =
    files.length > 0
      ? `remove it from ${files.join(' and ')}`
      : `make sure that nothing adds it again: ${SOURCES}`;
  return `run \`ip addr del ${address}/${prefixLength} dev ${link}\`, and ${source}`;
}

const SOURCES = 'netplan, ifupdown, systemd-networkd, NetworkManager, keepalived';
