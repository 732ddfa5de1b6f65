/** Which members reach a VIP, from what they have told the leader: pure, for `status`. */

import { hasCode } from '../reasons.ts';
import type { VipStatus } from './document.ts';
import type { StatusFacts } from './facts.ts';
import type { LocalFacts } from './local-facts.ts';
import type { Observation, Observed } from './observations.ts';

/** The others that may hold the VIP, each with what it sees of it: null where that is not known. */
export function observedBy(address: string, facts: StatusFacts): VipStatus['observedBy'] {
  const { view, local } = facts;
  if (view.leader === null || !view.quorum) return {};
  const reports = currentObservations(facts).filter((each) => each.address === address);
  const seen = local.vips.find((vip) => vip.address === address)?.observed ?? null;
  const own = seen === null ? null : beforeServers(seen, local);
  const others = view.state.members.filter(
    ({ id, joinsAs }) => id !== view.leader && joinsAs === 'voter',
  );
  return Object.fromEntries(
    others.map(({ id, name }) => {
      if (id === view.selfId) return [name, own?.reached ?? null];
      return [name, reports.find(({ nodeId }) => nodeId === id)?.reached ?? null];
    }),
  );
}

/** What is said about the present tenure, and nothing from before its claim. */
export function currentObservations({ view, local, observed }: StatusFacts): readonly Observed[] {
  if (view.leader !== view.selfId) return [];
  const current = observed.filter(({ address, atWallMs }) => {
    const here = local.vips.find((vip) => vip.address === address);
    return here?.heldHere === true && (here.sinceWallMs ?? 0) <= atWallMs;
  });
  return current.map((each) => beforeServers(each, local));
}

/** While nobody serves yet, a connection that the VIP refuses has reached it. */
function beforeServers<T extends Observation>(seen: T, { awaitsFirstServer }: LocalFacts): T {
  const isAnswer = awaitsFirstServer === true && hasCode(seen, 'connection-refused');
  return isAnswer ? { ...seen, reached: true, reason: '' } : seen;
}
