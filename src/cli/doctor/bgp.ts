/** Checks of this host's BGP sessions and routed VIPs. Pure. */
import { bgpProblem } from '../../cluster/status/bgp.ts';
import { type Check, fail, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

export function bgpChecks(facts: Pick<DoctorFacts, 'status'>): readonly Check[] {
  const status = known(facts.status);
  const sessions = status?.bgp?.sessions.filter(({ member }) => member === status.self.name) ?? [];
  const canAnnounce = sessions.some(({ families }) => families.length > 0);
  return sessions.map((session) => {
    const problem = bgpProblem(session);
    if (problem === null)
      return ok('bgp-session', `established with ${session.peer}; BFD is ${session.bfd}`);
    return (canAnnounce ? warn : fail)('bgp-session', problem.message, problem.remedy);
  });
}

/**
 * Warns of ICMP redirects for routed VIPs. If a client shares a subnet with the holder, the router
 * tells the client to send to the holder directly. A client that caches this loses the VIP when it
 * moves.
 */
export function redirectChecks(
  facts: Pick<DoctorFacts, 'status' | 'vips' | 'sharedLan'>,
): readonly Check[] {
  const status = known(facts.status);
  const hasBgpPools = status?.bgp !== undefined && (status.services?.pools.length ?? 0) > 0;
  const isRouted = hasBgpPools || facts.vips.some((vip) => vip.isRouted);
  if (!isRouted || facts.sharedLan === undefined) return [];
  return [
    warn(
      'icmp-redirects',
      `VIPs are routed, and members share the subnet of ${facts.sharedLan}: clients there that ` +
        "cache the router's ICMP redirect lose a VIP when it moves",
      'unless you already have, turn redirects off on the router; on Linux, set ' +
        'net.ipv4.conf.all.send_redirects and that of its interface to 0',
    ),
  ];
}
