/** Several remedies tell the operator to delete an address. None may name a link's only one. */
import { ipFamily, isLinkLocal6 } from './ip.ts';

/** A member reports this in place of the arguments that `ip address del` would need. */
export const ONLY_ADDRESS = 'only';

/**
 * Whether deleting `address` would leave the link without an address of that family, which could
 * end the operator's SSH session. A link-local IPv6 address is no substitute, and neither is a VIP.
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
