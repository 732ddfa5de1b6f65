/**
 * Finds the control-plane VIPs whose replies to *routed clients*, those behind a router, leave
 * through another interface than the VIP's. A firewall may drop such replies. Pure.
 */
import { inSubnet, ipFamily } from '../../base/ip.ts';
import type { Link, LinkAddress } from '../../vip/ports.ts';
import { type Check, warn } from './check.ts';
import type { VipFacts } from './facts.ts';

/**
 * The interface through which replies to a VIP's routed clients leave; undefined if that is the
 * VIP's own interface, or if the check does not apply.
 *
 * @param ruleSources the `from` prefixes of the host's routing rules
 */
export function otherReplyLink(
  { address, interface: own, isRouted }: Pick<VipFacts, 'address' | 'interface' | 'isRouted'>,
  links: readonly Link[],
  ruleSources: readonly LinkAddress[],
): string | undefined {
  const hasRule = ruleSources.some((it) => inSubnet(address, it.address, it.prefixLength));
  if (own === null || isRouted || hasRule) return undefined;
  const uplinks = links.filter((link) =>
    link.defaultRouteOf.some((it) => it === ipFamily(address)),
  );
  return uplinks.some(({ name }) => name === own) ? undefined : uplinks[0]?.name;
}

export function returnPathChecks({ address, interface: link, replyLink }: VipFacts): Check[] {
  if (replyLink === undefined) return [];
  const message =
    `${address} is on ${link}, but replies to its routed clients leave through ${replyLink}, ` +
    'where a firewall may drop them';
  const hint =
    `unless all clients are on ${link}, give each member a rule \`from ${address}\` and a table ` +
    "with that link's subnet and router; see guides/second-network.md in the manual";
  return [warn('vip-return-path', message, hint)];
}
