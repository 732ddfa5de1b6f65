/** Short phrases about the status document, shared by the CLI and the status page. */
import { hostPort } from '../../base/ip.ts';
import { abridged, count } from '../../base/words.ts';
import { isSpeaker, withoutSpeakers } from '../state/roles.ts';
import type { MemberStatus, ServicesStatus, StatusDocument, VipStatus } from './document.ts';
import { outlivesQuorum } from './services-only.ts';

const verdictWords: Readonly<Record<StatusDocument['verdict'], string>> = {
  healthy: 'HEALTHY',
  degraded: 'DEGRADED',
  down: 'DOWN',
  unknown: 'UNKNOWN',
};

export function verdictWord({ verdict, waitingFor = null }: StatusDocument): string {
  if (verdict === 'healthy' && waitingFor !== null) return 'WAITING';
  // A newer member may report other verdicts.
  return verdictWords[verdict] ?? 'UNKNOWN';
}

/** The headline without a control-plane VIP: the state of the Services. */
export function noVipPhrase({ verdict, services }: StatusDocument): string {
  // A stopped or newly joined agent does not know the VIPs, though some may be configured.
  if (verdict === 'unknown') return 'the VIP state is not known on this host';
  if (services === undefined) return 'no VIP is configured';
  const { vipCount, states, moving = 0 } = services;
  if (vipCount === 0) return `no Service has a VIP${services.lost ? '' : ' yet'}`;
  const verb = (some: number): string => (some === 1 ? 'is' : 'are');
  const all = count(vipCount, 'Service VIP');
  const failed = states['no-holder'] - moving + states['not-forwarded'];
  if (failed > 0) return `${failed} of ${all} ${verb(failed)} NOT served`;
  if (moving > 0) return `${moving} of ${all} ${verb(moving)} moving`;
  if (states.unknown > 0) return `this host cannot tell the holder of ${states.unknown} of ${all}`;
  if (states.standby > 0 && states.held === 0)
    return `standing by for ${count(states.standby, 'Service VIP')}`;
  if (states.unannounced === vipCount)
    return `${all} ${verb(vipCount)} assigned, but not announced`;
  const served = states.held === vipCount ? all : `${states.held} of ${all}`;
  return `${served} ${verb(states.held)} served`;
}

/**
 * The VIPs that every member with a known result has failed to reach. The list is empty while the
 * verdict is healthy, because any failed probes are then too recent to count as a fault.
 */
export function unreachableVips({ verdict, vips }: StatusDocument): readonly VipStatus[] {
  if (verdict === 'healthy') return [];
  return vips.filter(({ observedBy }) => {
    const results = Object.values(observedBy);
    return results.includes(false) && !results.includes(true);
  });
}

export function endpointOf(at: { readonly address: string; readonly port: number }): string {
  return hostPort(at.address, at.port);
}

/** The most holders, pools or speakers that a summary names. */
const MAX_NAMED = 5;

/** One line each for the totals, the pools and the holders. */
export function servicesSummary(services: ServicesStatus): readonly string[] {
  const { held, 'no-holder': unheld, 'no-endpoints': idle } = services.states;
  const dropped = services.states['not-forwarded'];
  const states = [
    `${held} held`,
    ...(unheld > 0 ? [`${unheld} WITHOUT A HOLDER`] : []),
    ...(dropped > 0 ? [`${dropped} NOT FORWARDED`] : []),
    ...(services.states.unknown > 0 ? [`${services.states.unknown} with an unknown holder`] : []),
    ...(services.states.standby > 0 ? [`${services.states.standby} standing by`] : []),
    ...(services.states.unannounced > 0 ? [`${services.states.unannounced} only assigned`] : []),
    ...(idle > 0 ? [`${idle} without ready endpoints`] : []),
  ];
  const pools = services.pools
    .toSorted((a, b) => b.allocated * a.size - a.allocated * b.size)
    .map(
      ({ name, allocated, size, dhcp }) =>
        `${name} (${allocated}${size < 1e6 && !dhcp ? ` of ${size}` : ''} used)`,
    );
  const holders = services.holders.map(({ name, vips }) => `${name} (${vips})`);
  const totals = `${count(services.count, 'Service')} on ${count(services.vipCount, 'VIP')}`;
  return [
    `${totals}: ${states.join(', ')}`,
    `pools: ${abridged(pools, MAX_NAMED) || 'none'}`,
    `holders: ${abridged(holders, MAX_NAMED) || 'none'}`,
  ];
}

/** The members to show in an overview: of the speakers only a few, the unreachable ones first. */
export function listedMembers(members: readonly MemberStatus[]): readonly MemberStatus[] {
  const rank = ({ reachable }: MemberStatus): number => Number(reachable !== false);
  const speakers = members.filter(isSpeaker).sort((a, b) => rank(a) - rank(b));
  return [...withoutSpeakers(members), ...speakers.slice(0, MAX_NAMED)];
}

/** How many more failures the VIP survives; empty if unknown or covered by a warning. */
export function failuresPhrase(document: StatusDocument): string {
  const { cluster, warnings, vips, members, services } = document;
  if (cluster.quorum === false) {
    return warnings.length > 0 && document.verdict !== 'degraded' ? '' : 'the quorum is lost';
  }
  if (cluster.failuresLeft === null || document.verdict === 'down') return '';
  if (cluster.failuresLeft === 0) {
    return outlivesQuorum(vips, members, services) ? '' : 'it survives no further failure';
  }
  return `it survives ${count(cluster.failuresLeft, 'more failure')}`;
}

/** The Services without an address and the refused resources, for the headline. */
export function addressPhrases(status: ServicesStatus | undefined): string[] {
  const phrase = (list: ServicesStatus['lost'], noun: string, state: string): string[] =>
    list?.count ? [`${count(list.count, noun)} ${state}`] : [];
  return [
    ...phrase(status?.lost, 'Service', 'LOST an address'),
    ...phrase(status?.pending, 'Service', 'pending'),
    ...phrase(status?.refused, 'resource', 'refused'),
  ];
}
