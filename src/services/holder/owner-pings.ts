/**
 * Lets a stopping agent check that its VIPs have arrived at their new holders, with little ARP.
 *
 * Suppose that n1 stops, and its VIPs move to n2. n1 waits until n2 answers for each of them. n2
 * has just sent gratuitous ARP for all those VIPs. If n2 also had to reply to an ARP probe for
 * each, it could exceed the switch's ARP rate limit, and the switch would disable n2's port. So n1
 * pings each VIP at the MAC of the *owner*, the member that the log now assigns the VIP to.
 */
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { LinkMembers } from './link-members.ts';

export interface OwnerPingsDeps {
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly state: () => ClusterState;
  readonly membersOf: (interfaceName: string) => LinkMembers | undefined;
}

/**
 * Returns a link whose `probe` tries a ping first. A firewall may drop pings, so from a VIP's
 * second unanswered ping on, the VIP is also probed by ARP or NDP.
 */
export function withOwnerPings({ selfId, link, state, membersOf }: OwnerPingsDeps): AnnounceLink {
  const missed = new Set<string>();
  const probe: AnnounceLink['probe'] = async (name, request) => {
    const targets = request.addresses.flatMap((address) => {
      const owner = memberById(state(), state().services?.assignments.get(address)?.owner ?? '');
      return owner?.id === selfId ? [] : (owner?.macs.map((mac) => ({ address, mac })) ?? []);
    });
    const pinged = [...((await membersOf(name)?.probes.pingVips(targets)) ?? [])];
    for (const [address, mac] of pinged) request.onAnswer?.(address, mac);
    const answers = new Map(pinged.map(([address, mac]) => [address, [mac]]));
    const silent = request.addresses.filter((address) => !answers.has(address));
    const addresses = silent.filter((address) => missed.has(address));
    for (const address of silent) missed.add(address);
    if (addresses.length === 0) return answers;
    return new Map([...answers, ...(await link.probe(name, { ...request, addresses }))]);
  };
  return { ...link, send: (name, frame) => link.send(name, frame), probe };
}
