/** The routing rules of the pools' gateways, and how they meet those of other programs. Pure. */
import type { GatewayRoute } from '../../vip/gateway.ts';
import type { ListedRule, RoutingRule } from '../netlink/routing-rules.ts';
import { hex, MARK_MASK, type MarkKind, markKinds, markOf } from './marks.ts';

/**
 * Our rules have this priority and the next three, which puts them after the rule for the `local`
 * table, and before Tailscale's rules.
 */
const FIRST_PRIORITY = 4_800;
const LAST_PRIORITY = FIRST_PRIORITY + 3;
const MAIN_PRIORITY = 32_766;
/** A pool's routing table has this number plus the pool's slot (marks.ts). */
export const FIRST_TABLE = 18_500;
/**
 * Our rules and routes are labeled as created by the kernel. When systemd-networkd reconfigures a
 * link, it removes the rules and routes that have any other `protocol`.
 */
export const RTPROT_KERNEL = 2;
const RT_TABLE_MAIN = 254;
/** The most rules of other programs that are copied for each gateway's egress traffic. */
const MAX_COPIES = 16;

export function isOurs({ priority, protocol }: RoutingRule): boolean {
  return priority >= FIRST_PRIORITY && priority <= LAST_PRIORITY && protocol === RTPROT_KERNEL;
}

/** The rules for one gateway, in the order in which they must be added. */
export function rulesOf(route: GatewayRoute, foreign: readonly ListedRule[]): RoutingRule[] {
  const { family, slot } = route;
  const table = FIRST_TABLE + slot;
  const rule = (at: number, kind: MarkKind | null, fields: Partial<RoutingRule>): RoutingRule => ({
    family,
    priority: FIRST_PRIORITY + at,
    protocol: RTPROT_KERNEL,
    ...(kind === null ? { mark: 0, mask: 0 } : { mark: markOf(kind, slot), mask: MARK_MASK }),
    iif: '',
    from: null,
    to: null,
    table: 0,
    skipsDefaultRoute: false,
    goto: 0,
    ...fields,
  });
  const skipped = foreign.filter((it) => it.family === family && isSkippedByEgress(it));
  return [
    // This rule does nothing. It only gives the `goto` of the next rule a target.
    rule(3, null, {}),
    // A client's request must be routed to its pod as usual, so this rule makes it skip the pool's
    // table. The kernel's reverse-path check of that request must use the pool's table, though. The
    // check has the pod's interface as `iif`, so it misses this rule and matches the next.
    rule(0, 'request', { iif: route.interface, goto: LAST_PRIORITY }),
    rule(2, 'request', { table }),
    rule(1, 'reply', { table }),
    // For traffic that pods send out, the pool's gateway replaces only the default routes. All
    // other routes, such as those in a VPN's table, must still apply. So the rules that lead to
    // other programs' tables are copied ahead of the rule for the pool's table.
    ...skipped
      .slice(0, MAX_COPIES)
      .map(({ from, to, iif, table, skipsDefaultRoute }) =>
        rule(0, 'egress', { from, to, iif, table, skipsDefaultRoute: skipsDefaultRoute || !to }),
      ),
    rule(1, 'egress', { table: RT_TABLE_MAIN, skipsDefaultRoute: true }),
    rule(2, 'egress', { table }),
  ];
}

/**
 * Whether egress traffic would miss this rule of another program: the rule comes after ours, and
 * selects a table for packets that have no mark.
 */
function isSkippedByEgress(rule: ListedRule): boolean {
  const { priority, table, isInverted, from, to, iif } = rule;
  if (priority < LAST_PRIORITY || priority >= MAIN_PRIORITY) return false;
  if (table === 0 || rule.hasOtherSelectors) return false;
  return isInverted ? !hasMark(rule, 0) && !from && !to && !iif : hasMark(rule, 0);
}

/** Describes the first rule that treats the pool's packets differently because of our marks. */
export function clashOf(route: GatewayRoute, foreign: readonly ListedRule[]): string | null {
  const clash = foreign.find((rule) => {
    // Our rules route all marked packets except requests, so only requests reach a later rule.
    const kinds: readonly MarkKind[] = rule.priority < LAST_PRIORITY ? markKinds : ['request'];
    return (
      rule.family === route.family &&
      rule.priority <= MAIN_PRIORITY &&
      kinds.some((kind) => hasMark(rule, markOf(kind, route.slot)) !== hasMark(rule, 0))
    );
  });
  return clash ? `${clash.priority} (fwmark ${hex(clash.mark)}/${hex(clash.mask)})` : null;
}

function hasMark({ mark, mask }: RoutingRule, packetMark: number): boolean {
  return ((mark ^ packetMark) & mask) === 0;
}
