/**
 * VIPs that somebody else has put on this host: a person by hand, a network daemon from its file, a
 * forgotten keepalived. The fence keeps them mute; but this host's own clients end at it instead of
 * at the holder, and nothing mutes it while the host boots. Pure.
 */
import type { Link, VipPlacement } from './ports.ts';

export interface UnmanagedVip extends VipPlacement {
  readonly prefixLength: number;
}

/** @param ours what bears our mark: one of several addresses of the same text may be ours */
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
      // Ours has the longest prefix there is.
      const foreign = here.sort((a, b) => a.prefixLength - b.prefixLength);
      return foreign
        .slice(0, Math.max(0, here.length - own))
        .map(({ prefixLength }) => ({ address, interface: name, prefixLength }));
    });
  });
}

/** What a person is to do about it; @param files that name the address */
export function unmanagedCure(unmanaged: UnmanagedVip, files: readonly string[]): string {
  const { address, prefixLength, interface: link } = unmanaged;
  const source =
    files.length > 0
      ? `remove it from ${files.join(' and ')}`
      : `make sure that nothing adds it again: ${SOURCES}`;
  return `run \`ip addr del ${address}/${prefixLength} dev ${link}\`, and ${source}`;
}

const SOURCES = 'netplan, ifupdown, systemd-networkd, NetworkManager, keepalived';
