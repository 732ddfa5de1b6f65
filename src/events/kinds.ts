/**
 * The kinds of events that are recorded. Each kind says which facts identify the same event in the
 * records of several members, and how to describe it. An event that comes from a line of the
 * agent's log has that line's name and fields.
 */
import type { Millis } from '../base/clock.ts';
import { abridged } from '../base/words.ts';
import type { Fact, Facts } from './record.ts';

/** An event, merged from all members that observed it. */
export interface Happening {
  /** The first observer. */
  readonly member: string;
  readonly term: number | null;
  readonly facts: Facts;
  /** The affected VIPs, if any. */
  readonly addresses: readonly string[];
}

export interface Kind {
  /**
   * When several members record this kind of event, their records are merged if these facts match.
   * Null for a kind that concerns only the recording member, and is not merged across members.
   */
  readonly same: readonly string[] | null;
  /**
   * Records are merged only if they are at most this far apart. It is infinite for a kind whose
   * facts identify one event, whenever it was recorded.
   */
  readonly withinMs: Millis;
  readonly describe: (happening: Happening) => string;
}

/**
 * Records of the same event this far apart are still merged, because members notice failed probes
 * and lost connections at different times.
 */
const NOTICED_WITHIN_MS: Millis = 30_000;

/**
 * Pairs of events that undo each other. If a backend goes down, up and down again, the `backend.up`
 * keeps the two `backend.down` from being merged, whichever members report them.
 */
export const opposites: Readonly<Record<string, string>> = {
  'member.unreachable': 'member.back',
  'member.back': 'member.unreachable',
  'member.promoted': 'member.demoted',
  'member.demoted': 'member.promoted',
  'backend.down': 'backend.up',
  'backend.up': 'backend.down',
  'services.avoiding-nodes': 'services.avoidance-ended',
  'services.avoidance-ended': 'services.avoiding-nodes',
};

export const kinds: Readonly<Record<string, Kind>> = {
  'agent.started': own(({ member, facts }) => {
    return `the agent of ${member} started (${facts.version})${formerEnd(facts.former)}`;
  }),
  'agent.stopped': own(({ member }) => `the agent of ${member} stopped`),
  'agent.failed': own(
    ({ member, facts }) => `the agent of ${member} exited with an error: ${facts.why}`,
  ),
  'agent.crashed': own(({ member, facts }) => `the agent of ${member} crashed: ${facts.why}`),
  'agent.address-lost': own(({ member, facts }) => {
    return `${member} lost its advertised address ${facts.ip}`;
  }),
  'agent.address-restored': own(({ member, facts }) => {
    return `${member} has its advertised address ${facts.ip} again`;
  }),
  'dns.resolved': noticed(['host', 'answer'], ({ facts }) => {
    return `${facts.host} resolves to ${facts.answer}`;
  }),
  'dns.failed': noticed(['host'], ({ facts }) => `cannot resolve ${facts.host}: ${facts.why}`),
  'dns.recovered': noticed(['host'], ({ facts }) => `${facts.host} resolves again`),
  'clock.set': own(({ member, facts }) => {
    const seconds = Math.round(Number(facts.byMs) / 1_000);
    const way = seconds < 0 ? 'back' : 'forward';
    return `the clock of ${member} was set ${way} by ${Math.abs(seconds)} s`;
  }),
  'leader.elected': named(['leader'], ({ term, facts }) => {
    return `${facts.leader} became leader in term ${term}${formerLeader(facts)}`;
  }),
  'leader.missing': noticed([], () => 'lost contact with the leader'),
  'node.hands-over': own(({ member, facts }) => {
    return `${member} hands over to ${facts.to}: ${facts.why}`;
  }),
  'vip.claimed': own(({ member, addresses }) => `${member} holds ${abridged(addresses)}`),
  'vip.moved': own(({ member, addresses, facts }) => {
    const gap = facts.gapMs == null ? '' : `, after ${facts.gapMs} ms without a holder`;
    return `${abridged(addresses)} moved from ${facts.from} to ${member}${gap}`;
  }),
  'vip.withdrawn': own(({ member, addresses, facts }) => {
    const isLate = typeof facts.leaseLeftMs === 'number' && facts.leaseLeftMs < 0;
    const how = isLate ? `, ${-Number(facts.leaseLeftMs)} ms after it was fenced` : '';
    return `${member} released ${abridged(addresses)}: ${facts.reason}${how}`;
  }),
  'vip.flapping': noticed([], ({ facts }) => {
    const { failovers, minutes } = facts;
    return `the VIP is flapping: ${failovers} unplanned failovers in ${minutes} minutes`;
  }),
  'vip.repaired': own(({ member, addresses }) => {
    return `another process removed ${abridged(addresses)} from ${member}; the agent restored it`;
  }),
  'vip.unanswered': noticed(['address', 'counts'], ({ addresses, facts }) => {
    const own = facts.counts === false ? ' (not counted)' : '';
    return `${abridged(addresses)} was unavailable for ${facts.forMs} ms${own}: ${facts.reason}`;
  }),
  'vip.conflict': noticed(['address', 'mac'], ({ addresses, facts }) => {
    const claimant = `${facts.member ?? 'a non-member host'} (${facts.mac})`;
    return `${abridged(addresses)} was claimed by ${claimant}: ${facts.reason}`;
  }),
  'vip.stranger': noticed(['address', 'mac'], ({ addresses, facts }) => {
    return `a non-member host (${facts.mac}) answers for ${abridged(addresses)}: ${facts.reason}`;
  }),
  'vip.stranger-gone': noticed(['address', 'mac'], ({ addresses, facts }) => {
    return `the non-member host (${facts.mac}) no longer answers for ${abridged(addresses)}`;
  }),
  'vip.fence-missing': own(({ member, facts }) => `${member} lost its fence: ${facts.reason}`),
  'vip.fence-failed': own(({ member, facts }) => `${member} has no fence: ${facts.reason}`),
  'hook.failed': own(({ member, facts }) => {
    return `the ${facts.hook} hook for ${facts.vip} failed on ${member}: ${facts.why}`;
  }),
  'hook.recovered': own(({ member, facts }) => {
    return `the ${facts.hook} hook for ${facts.vip} succeeded on ${member} after a retry`;
  }),
  'guard.lost': own(({ member, facts }) => `${member} lost ${facts.guard}: ${facts.reason}`),
  'guard.back': own(({ member, facts }) => `${member} restored ${facts.guard}`),
  'node.disk-trouble': own(({ member, facts }) => `${member} cannot write its log: ${facts.why}`),
  'node.disk-well': own(({ member }) => `${member} can write its log again`),
  'node.diverged': own(
    ({ member, facts }) => `${member} has another log than ${facts.leader}, and takes no part`,
  ),
  'node.log-discarded': own(
    ({ member, facts }) =>
      `${member} had log entries that ${facts.leader} lacks, and discarded them`,
  ),
  'member.joined': named(['id'], ({ facts }) => `${facts.name} joined as ${facts.role}`),
  'member.promoted': named(['id'], ({ facts }) => `${facts.name} was promoted to voter`),
  'member.demoted': named(['id'], ({ facts }) => `${facts.name} was demoted to learner`),
  'member.repair': own(({ member, facts }) => `${member} ${facts.action}: ${facts.why}`),
  'member.left': named(['id'], ({ facts }) => `${facts.name} is no longer a member`),
  'member.drained': noticed(['name'], ({ facts }) => `${facts.name} was drained: it holds no VIP`),
  'member.undrained': noticed(['name'], ({ facts }) => `${facts.name} may hold the VIP again`),
  'member.unreachable': noticed(['name'], ({ facts }) => `${facts.name} cannot be reached`),
  'member.back': noticed(['name'], ({ facts }) => `${facts.name} is reachable again`),
  'host.gone': noticed(['name'], ({ facts }) => {
    return `${facts.name} has been silent for too long, so its connections are reset`;
  }),
  'member.cut-off': own(({ member }) => `${member} cannot reach any other member`),
  'member.in-touch': own(({ member }) => `${member} can reach other members again`),
  'spec.changed': named(['revision'], ({ facts }) => `the spec is at revision ${facts.revision}`),
  'services.allocated': own(({ facts }) => `allocated ${facts.vips}`),
  'services.freed': own(({ facts }) => `freed ${facts.vips}`),
  'services.assigned': own(({ facts: { vips, from, to, reason } }) => {
    const change = from == null ? 'assigned' : `moved from ${from}`;
    return `${vips} ${change} to ${to}${reason == null ? '' : `: ${reason}`}`;
  }),
  'services.unassigned': own(({ facts: { vips, from, reason } }) => {
    return `${vips} no longer held by ${from}${reason == null ? '' : `: ${reason}`}`;
  }),
  'services.node-dead': own(({ facts }) => {
    return `the node ${facts.node} is dead: ${facts.voters} members cannot reach it`;
  }),
  'services.avoiding-nodes': noticed(['deadNode'], ({ facts }) => {
    return `new connections to Services avoid the pods of the node ${facts.deadNode}`;
  }),
  'services.avoidance-ended': noticed(['deadNode'], ({ facts }) => {
    return `new connections no longer avoid the node ${facts.deadNode}`;
  }),
  'services.pool-refused': own(({ member, facts }) => {
    return `${member} cannot hold the VIPs of pool ${facts.pool}: ${facts.reason}`;
  }),
  'services.proxy-health': own(({ member, facts }) => {
    return `the service proxy of ${member} is ${facts.health}`;
  }),
  'services.probe-failed': own(({ facts }) => {
    return `${facts.target} fails the Service probe: ${facts.reason}`;
  }),
  'services.probe-cleared': own(({ facts }) => `${facts.target} no longer fails the Service probe`),
  'services.holder-failed': own(({ member, facts }) => {
    return `${member} cannot hold Service VIPs: ${facts.reason}`;
  }),
  'bgp.session-up': own(({ member, facts }) => {
    return `${member} established its BGP session with ${facts.peer}`;
  }),
  'bgp.session-down': own(({ member, facts }) => {
    return `the BGP session of ${member} with ${facts.peer} is down: ${facts.detail}`;
  }),
  'bgp.bfd-up': own(({ member, facts }) => `BFD between ${member} and ${facts.peer} is up`),
  'bgp.bfd-down': own(({ member, facts }) => `BFD between ${member} and ${facts.peer} is down`),
  'bgp.agent-stalled': own(({ member, facts }) => {
    return `the agent of ${member} stalled for ${facts.forMs} ms, so its BGP routes were withdrawn`;
  }),
  'dhcp.leased': own(({ facts }) => `${facts.server} leased ${facts.ip} to ${facts.client}`),
  'dhcp.failed': own(({ facts }) => `DHCP failed for ${facts.client}: ${facts.reason}`),
  'dhcp.lost': own(({ facts }) => `withdrew ${facts.ip} of ${facts.client}: ${facts.reason}`),
  'dhcp.released': own(({ facts }) => `released the DHCP lease of ${facts.ip} (${facts.client})`),
  'upnp.mapped': own(
    ({ facts }) => `${facts.gateway} forwards to ${facts.target} (${facts.service})`,
  ),
  'upnp.failed': own(
    ({ facts }) => `UPnP failed for ${facts.target} (${facts.service}): ${facts.reason}`,
  ),
  'upnp.unmapped': own(
    ({ facts }) => `removed the port mapping to ${facts.target} (${facts.service})`,
  ),
  'backend.up': noticed(['frontend', 'backend'], backendIs('up')),
  'backend.degraded': noticed(['frontend', 'backend'], backendIs('degraded')),
  'backend.down': noticed(['frontend', 'backend'], backendIs('down')),
  'backend.draining': noticed(['frontend', 'backend'], backendIs('draining')),
};

/** An unknown event from a newer version, shown with its raw facts. */
export const unknownKind: Kind = own(({ facts }) =>
  Object.entries(facts)
    .map(([name, fact]) => `${name}=${fact}`)
    .join(' '),
);

function own(describe: Kind['describe']): Kind {
  return { same: null, withinMs: 0, describe };
}

function noticed(same: readonly string[], describe: Kind['describe']): Kind {
  return { same, withinMs: NOTICED_WITHIN_MS, describe };
}

/** Events with a unique identity, merged regardless of when a member records them. */
function named(same: readonly string[], describe: Kind['describe']): Kind {
  return { same, withinMs: Number.POSITIVE_INFINITY, describe };
}

function formerEnd(former: Fact | undefined): string {
  if (former === 'ended') return '; the previous agent crashed or was killed';
  if (former === 'host-down') return '; the host had an unclean shutdown';
  return '';
}

function formerLeader({ leader, former, handedOver, silentMs, why }: Facts): string {
  if (former == null) return '';
  if (former === leader) return ', as before';
  if (handedOver === true) return `: ${former} handed over${why == null ? '' : `, because ${why}`}`;
  if (silentMs == null) return `: ${former} stepped down`;
  return `: ${former} sent no heartbeat for ${silentMs} ms`;
}

function backendIs(state: string): Kind['describe'] {
  return ({ facts }) => `${facts.backend} of ${facts.frontend} is ${state}: ${facts.reason}`;
}
