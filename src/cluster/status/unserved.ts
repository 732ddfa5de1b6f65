/**
 * The Service VIPs that `status` reports as failing, for the conditions and Events that the
 * leader's controller writes. Pure.
 */
import type { Finding } from '../findings/finding.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import { vipsWithServices } from '../state/vip-services.ts';
import type { ClusterView } from '../view.ts';
import type { StatusFacts } from './facts.ts';
import type { LocalFacts } from './local-facts.ts';
import { holdings } from './service-holders.ts';

/** VIPs that fail for the same reason. */
export interface UnservedVips {
  /** `refused`: no holder, because the members that could hold it have a problem with its pool. */
  readonly state: 'no-holder' | 'refused' | 'not-forwarded';
  readonly reason: string;
  readonly addresses: readonly string[];
}

export interface UnservedFacts {
  readonly view: ClusterView;
  readonly local: Pick<LocalFacts, 'name' | 'isChartPod'>;
  /** What this host cannot hold. */
  readonly problems: NonNullable<LocalFacts['serviceVips']>['problems'];
  readonly reports: NonNullable<StatusFacts['reports']>;
}

export function unservedVips({ view, local, problems, reports }: UnservedFacts): UnservedVips[] {
  const { state, selfId, term } = view;
  const { allocations, assignments } = state.services ?? noServices;
  // Count this host as the holder of every VIP that is assigned to it, even before it has claimed
  // the VIP. That treats it like the other members, of which only the assignments are known here.
  const held = [...assignments].flatMap(([address, { owner }]) =>
    owner === selfId ? address : [],
  );
  const holdingOf = holdings({ view, local: { ...local, serviceVips: { held, problems } } });
  const refusals = state.members.flatMap((member) =>
    reports
      .of(member, term)
      .filter(({ code }) => code === 'cannot-hold-services')
      .map((finding) => ({ id: member.id, finding })),
  );
  const concerns = ({ subject }: Pick<Finding, 'subject'>, vip: Allocation): boolean =>
    [vip.address, vip.pool, '*'].includes(subject);
  const whyUnheld = (vip: Allocation, reason: string): Omit<UnservedVips, 'addresses'> => {
    const own = isEligible(selfId, vip) && problems.find((it) => concerns(it, vip));
    const other = refusals.find(({ id, finding }) => isEligible(id, vip) && concerns(finding, vip));
    const { subject } = own || other?.finding || {};
    const state = subject === vip.pool ? 'refused' : 'no-holder';
    if (own) return { state, reason: `on ${local.name}: ${own.reason}` };
    return { state, reason: other ? `on ${other.finding.host}: ${other.finding.message}` : reason };
  };
  const all = [...allocations.values(), ...vipsWithServices(state)].flatMap((vip) => {
    const { state, reason, isMoving, risk } = holdingOf(vip);
    const { address } = vip;
    if (state === 'not-forwarded') return [{ address, state, reason } as const];
    if (state === 'unknown' && risk) return [{ address, state: 'no-holder', reason } as const];
    return state === 'no-holder' && !isMoving ? [{ address, ...whyUnheld(vip, reason) }] : [];
  });
  return [...Map.groupBy(all, (it) => `${it.state} ${it.reason}`).values()].flatMap((same) =>
    same.slice(0, 1).map(({ state, reason }) => ({
      state,
      reason,
      addresses: same.map(({ address }) => address),
    })),
  );
}
