/**
 * The Service VIPs that `status` reports as failing, for the conditions and Events that the
 * leader's controller writes. Pure.
 */
import type { Alarm } from '../../base/alarm.ts';
import { noSubnetText } from '../../base/interface-selector.ts';
import { poolContains } from '../spec/pools.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import { vipsWithServices } from '../state/vip-services.ts';
import type { ClusterView } from '../view.ts';
import type { StatusFacts } from './facts.ts';
import type { LocalFacts } from './local-facts.ts';
import { holdings } from './service-holders.ts';

/** VIPs that fail for the same reason. */
export interface UnservedVips {
  /**
   * - `refused`: no holder, because the members that could hold it have a problem with its pool.
   * - `unusable`: a retained address that is off its pool's network.
   * - `retained`: any other retained address. It does not fail, but its holder's report may be on
   *   the way, and only a list that is not empty is computed again without a change of the state.
   */
  readonly state: 'no-holder' | 'refused' | 'not-forwarded' | 'unusable' | 'retained';
  readonly reason: string;
  readonly addresses: readonly string[];
}

export interface UnservedFacts {
  readonly view: ClusterView;
  readonly local: Pick<LocalFacts, 'name' | 'isChartPod'>;
  /** What this host cannot hold. */
  readonly problems: NonNullable<LocalFacts['serviceVips']>['problems'];
  /** This host's alarms about the Service VIPs that it holds. */
  readonly alarms: readonly Alarm<string>[];
  readonly reports: NonNullable<StatusFacts['reports']>;
}

export function unservedVips(facts: UnservedFacts): UnservedVips[] {
  const { view, local, problems, alarms, reports } = facts;
  const { state, selfId, term } = view;
  const { allocations, assignments } = state.services ?? noServices;
  // Count this host as the holder of every VIP that is assigned to it, even before it has claimed
  // the VIP. That treats it like the other members, of which only the assignments are known here.
  const held = [...assignments].flatMap(([address, { owner }]) =>
    owner === selfId ? address : [],
  );
  const holdingOf = holdings({ view, local: { ...local, serviceVips: { held, problems } } });
  const cannotHold = 'cannot-hold-services';
  const own = [
    ...problems.map(({ subject, reason }) => ({ code: cannotHold, subject, message: reason })),
    ...alarms,
  ];
  const findings = [
    ...own.map((it) => ({ id: selfId, host: local.name, ...it })),
    ...state.members.flatMap((member) =>
      reports.of(member, term).map((it) => ({ ...it, id: member.id })),
    ),
  ];
  const whyUnusable = ({ address, pool }: Allocation): string | null => {
    if (state.spec.pools?.some((it) => it.name === pool && poolContains(it, address))) return null;
    for (const { code, subject = '' } of findings) {
      const [subnet = '', name] = code === 'service-off-network' ? subject.split(' of ') : [];
      if (name === pool && poolContains({ addresses: [subnet] }, address))
        return `pool ${pool} has left ${subnet}`;
    }
    return null;
  };
  const refusals = findings.filter(({ code }) => code === cannotHold);
  const whyUnheld = (vip: Allocation, reason: string): Omit<UnservedVips, 'addresses'> => {
    const all = refusals.filter(
      ({ id, subject = '' }) =>
        isEligible(id, vip) && [vip.address, vip.pool, '*'].includes(subject),
    );
    // A member that is not on the pool's link always refuses the pool, so the others know more.
    const refusal =
      all.find((it) => it.subject === vip.address || !it.message.includes(noSubnetText)) ?? all[0];
    const state = refusal?.subject === vip.pool ? 'refused' : 'no-holder';
    return { state, reason: refusal ? `on ${refusal.host}: ${refusal.message}` : reason };
  };
  const faultOf = (vip: Allocation): Omit<UnservedVips, 'addresses'> | null => {
    const { state, reason, isMoving, risk } = holdingOf(vip);
    const unusable = vip.retainedFor ? whyUnusable(vip) : null;
    if (unusable !== null) return { state: 'unusable', reason: unusable };
    if (state === 'not-forwarded') return { state, reason };
    if (state === 'unknown' && risk) return { state: 'no-holder', reason };
    if (state === 'no-holder' && !isMoving) return whyUnheld(vip, reason);
    return vip.retainedFor ? { state: 'retained', reason: '' } : null;
  };
  const all = [...allocations.values(), ...vipsWithServices(state)].flatMap((vip) => {
    const fault = faultOf(vip);
    return fault === null ? [] : { address: vip.address, ...fault };
  });
  return [...Map.groupBy(all, (it) => `${it.state} ${it.reason}`).values()].flatMap((same) =>
    same.slice(0, 1).map(({ state, reason }) => ({
      state,
      reason,
      addresses: same.map(({ address }) => address),
    })),
  );
}
