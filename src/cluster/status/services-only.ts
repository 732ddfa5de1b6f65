/** The verdict and the next steps of a cluster without a control-plane VIP. Pure. */
import type { Detection } from '../findings/finding.ts';
import type { ClusterState } from '../state/state.ts';
import type { MemberStatus, ServicesStatus } from './document.ts';

/** Whether the cluster serves only Services, and every one that has endpoints is unreachable. */
export function areOnlyServicesDown(
  { spec }: ClusterState,
  services: ServicesStatus | undefined,
): boolean {
  if (spec.vips.length > 0 || services === undefined) return false;
  const { states, vipCount, moving = 0 } = services;
  const failed = states['no-holder'] - moving + states['not-forwarded'];
  return failed > 0 && failed === vipCount - states['no-endpoints'] - states.unannounced;
}

/**
 * What is missing before a cluster without a control-plane VIP can serve anything. This also alerts
 * an operator who forgot `--vip` in `holdfast init`.
 */
export function setupAdvice({ spec, kubernetes }: ClusterState): Detection[] {
  if (spec.vips.length > 0) return [];
  if (kubernetes === undefined)
    return [{ code: 'nothing-served', message: 'nothing is served yet' }];
  return spec.pools === undefined ? [{ code: 'no-pool', message: 'there is no address pool' }] : [];
}

/** Whether every VIP stays up without a quorum, and another host could adopt it. */
export function outlivesQuorum(
  vips: readonly unknown[],
  members: readonly MemberStatus[],
  services: ServicesStatus | undefined,
): boolean {
  const { pools = [] } = services ?? {};
  const holders = members.filter(
    ({ role, reachable }) => role !== 'witness' && reachable !== false,
  );
  const isKept = pools.length > 0 && pools.every(({ onQuorumLoss }) => onQuorumLoss === 'keep');
  return vips.length === 0 && isKept && holders.length > 1;
}
