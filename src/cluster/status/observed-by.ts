/** Which members reach a VIP, according to their reports to the leader. Pure. */

import { hasCode } from '../reasons.ts';
import type { VipStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';
import type { LocalFacts, OwnObservation } from './local-facts.ts';
import type { Observation, Observed } from './observations.ts';

/** For each VIP, whether each of the other voters reaches it; null where that is unknown. */
export function observersOf(facts: StatusFacts): (address: string) => VipStatus['observedBy'] {
  const { view } = facts;
  if (view.leader === null || !view.quorum) return () => ({});
  const own = ownObservations(facts).map((each) => ({ ...each, nodeId: view.selfId }));
  const reports = Map.groupBy([...own, ...currentObservations(facts)], ({ address }) => address);
  const others = view.state.members.filter(
    ({ id, joinsAs }) => id !== view.leader && joinsAs === 'voter',
  );
  return (address) =>
    Object.fromEntries(
      others.map(({ id, name }) => [
        name,
        reports.get(address)?.find(({ nodeId }) => nodeId === id)?.reached ?? null,
      ]),
    );
}

/** A probe that its own host has denied says nothing about the VIP. */
export function isDenied(seen: Observation): boolean {
  return hasCode(seen, 'connect-denied');
}

/** This host's probes of the VIPs that the leader holds. */
export function ownObservations({ local }: StatusFacts): readonly OwnObservation[] {
  return local.vips.flatMap(({ observed }) =>
    observed == null || isDenied(observed) ? [] : beforeServers(observed, local),
  );
}

/** The members' observations of each VIP since this leader claimed it. Empty on a follower. */
export function currentObservations({ view, local, observed }: StatusFacts): readonly Observed[] {
  if (view.leader !== view.selfId) return [];
  const vips = new Map(local.vips.map((vip) => [vip.address, vip]));
  const current = observed.filter(({ address, atWallMs }) => {
    const here = vips.get(address);
    return here?.heldHere === true && (here.sinceWallMs ?? 0) <= atWallMs;
  });
  return current.filter((each) => !isDenied(each)).map((each) => beforeServers(each, local));
}

/**
 * Until a new cluster has its first healthy API server, connections to the VIP are expected to be
 * refused. A refusal then counts as success, because it shows that the VIP was reached.
 */
function beforeServers<T extends Observation>(seen: T, { awaitsFirstServer }: LocalFacts): T {
  const isAnswer = awaitsFirstServer === true && hasCode(seen, 'connection-refused');
  return isAnswer ? { ...seen, reached: true, reason: '' } : seen;
}
