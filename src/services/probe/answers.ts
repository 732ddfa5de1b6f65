/**
 * Finds out whether any host answers ARP or NDP for an address that Holdfast has not allocated.
 * Answers from members count, and so do this host's own, because another load balancer would run on
 * the same nodes.
 */
import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { AddressReply } from '../../cluster/service-probes.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { AnnounceLink, Link } from '../../vip/ports.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';

/**
 * How long another load balancer has to answer a probe. A slower answer is not lost, because the
 * next probe follows at once and counts it.
 */
const WAIT_MS: Millis = 350;

export interface AnswersDeps {
  readonly log: Logger;
  readonly link: Pick<AnnounceLink, 'probe'>;
  readonly places: () => Pick<PoolInterfaces, 'place' | 'links' | 'linkLocals' | 'memberMacs'>;
}

/** Sends one probe for each address. The result omits those that this host cannot probe. */
export async function findAnswers(
  deps: AnswersDeps,
  addresses: readonly string[],
  poolOf: (address: string) => string | undefined,
): Promise<Map<string, AddressReply>> {
  const places = deps.places();
  const outcomes = new Map<string, AddressReply>();
  const linkOf = (address: string): Link | undefined => {
    const usable = places.links.filter(({ mac, up, loopback }) => mac !== null && up && !loopback);
    const pool = poolOf(address);
    // `place` returns no interface for an address that this host has itself, as when kube-vip has
    // added it. Such an address is probed on the link whose subnet contains it.
    const name = pool === undefined ? null : places.place(address, pool).interface;
    return usable.find((link) => (name === null ? isNear(address, link) : link.name === name));
  };
  const probe = async (link: string, group: readonly string[], isIpv6: boolean): Promise<void> => {
    // An IPv6 probe needs this host's link-local address as its source, because MetalLB ignores a
    // neighbor solicitation that has no source address.
    const source = isIpv6 ? places.linkLocals.get(link) : undefined;
    if (isIpv6 && source === undefined) return;
    try {
      const answers = await deps.link.probe(link, {
        addresses: group,
        waitMs: WAIT_MS,
        urgency: 'failover',
        includesOwnHost: true,
        ...(source !== undefined && { source }),
      });
      for (const [address, macs] of answers) {
        // Sort the MACs, so that the order of the replies does not change which host is reported.
        const sorted = macs.toSorted();
        // If several MACs have answered, prefer one that is known to be a member's. A member can
        // answer on several NICs, and an unknown one of them would make it look like some other
        // device.
        const mac = sorted.find((it) => places.memberMacs.has(it)) ?? sorted[0];
        outcomes.set(address, mac === undefined ? 'silent' : { mac });
      }
    } catch (error) {
      deps.log.warn('vip.probe-failed', { why: describeError(error) });
    }
  };
  const probes: Promise<void>[] = [];
  for (const [link, onLink] of Map.groupBy(addresses, linkOf)) {
    if (link === undefined) continue;
    for (const [family, group] of Map.groupBy(onLink, ipFamily))
      probes.push(probe(link.name, group, family === 6));
  }
  await Promise.all(probes);
  return outcomes;
}
