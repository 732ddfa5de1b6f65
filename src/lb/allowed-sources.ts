/**
 * A frontend's list of allowed client addresses. The kernel filters by the list, but the proxies
 * check it too. `nft flush ruleset` removes the kernel's filter and leaves the eBPF program that
 * steers connections to the proxies, so without their check every client would be admitted. Pure.
 */
import { parseSubnet, subnetContains } from '../base/subnet.ts';
import type { DesiredFrontend } from './ports.ts';

/**
 * The list as it is enforced: the entries of the VIP's address family, plus the VIP itself, which
 * clients on the holder may have as their source address.
 */
export function enforcedSources({
  address,
  allowedSources,
}: DesiredFrontend): Pick<DesiredFrontend, 'allowedSources'> {
  if (allowedSources === undefined) return {};
  const isSameFamily = (source: string): boolean => source.includes(':') === address.includes(':');
  const vip = `${address}/${address.includes(':') ? 128 : 32}`;
  return { allowedSources: [...allowedSources.filter(isSameFamily), vip] };
}

export type SourceCheck = (client: string) => boolean;

/** Null if there is no list. An address that cannot be parsed is not allowed. */
export function sourceCheck(allowedSources: readonly string[] | undefined): SourceCheck | null {
  if (allowedSources === undefined) return null;
  const subnets = allowedSources.flatMap((source) => parseSubnet(source) ?? []);
  return (client) => {
    const address = parseSubnet(client.replace(/%.*/, ''))?.network;
    return address !== undefined && subnets.some((subnet) => subnetContains(subnet, address));
  };
}
