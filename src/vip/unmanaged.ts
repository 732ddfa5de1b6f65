/**
 * Finds VIPs that were configured on this host outside Holdfast: by hand, by a network daemon or by
 * keepalived. The fence blocks them, except during boot, but local clients reach this host instead
 * of the holder. Pure.
 */
import { isOnlyAddress } from '../base/only-address.ts';
import type { Link, VipPlacement } from './ports.ts';

export interface UnmanagedVip extends VipPlacement {
  readonly prefixLength: number;
  /** See {@link isOnlyAddress}. */
  readonly isOnlyAddress?: true;
}

/** @param ours the addresses that Holdfast added; one may also exist with another prefix length */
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
      // Holdfast's own address has the longest prefix.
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
