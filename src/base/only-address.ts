/**
 * Several remedies tell the operator to delete an address from an interface. They must not do so if
 * it is the interface's only address, and this file detects that case.
 */
import { ipFamily, isLinkLocal6 } from './ip.ts';

/**
 * A member that finds a Service's address already configured on one of its interfaces reports that
 * to the leader. The report normally has the arguments with which `ip address del` would remove the
 * address. If the interface has no other address, the report has this word instead, so that no
 * remedy suggests the deletion.
 */
export const ONLY_ADDRESS = 'only';

/**
 * Whether deleting `address` would leave the link without an address of that family, which could
 * end the operator's SSH session. Link-local IPv6 addresses and VIPs do not count as remaining
 * addresses.
 */
export function isOnlyAddress(
  address: string,
  link: { readonly addresses: readonly { readonly address: string }[] },
  vips: readonly string[] = [],
): boolean {
  const isSubstitute = (other: string): boolean =>
    other !== address &&
    ipFamily(other) === ipFamily(address) &&
    !isLinkLocal6(other) &&
    !vips.includes(other);
  return !link.addresses.some((other) => isSubstitute(other.address));
}
