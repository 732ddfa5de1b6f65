/** Collects the findings of this host's status document. Pure. */

import { apiEndpointOf, distributionNamed, distributionOf } from '../distributions.ts';
import { type Detection, type Finding, findingsOf } from '../findings/finding.ts';
import { judge } from '../findings/verdict.ts';
import { withoutQuorum } from '../findings/without-quorum.ts';
import { hasCode } from '../reasons.ts';
import { findVip } from '../spec/vip-index.ts';
import { memberById, memberName } from '../state/state.ts';
import {
  backendAdvice,
  backendFaults,
  deniedConnections,
  healthCheckFaults,
} from './backend-warnings.ts';
import { bgpFaults, bgpStatus } from './bgp.ts';
import { dataPathFaults } from './counts.ts';
import type { GuardStatus, MemberStatus, ServicesStatus, StatusDocument } from './document.ts';
import { expiryAdvice } from './expiry.ts';
import type { StatusFacts } from './facts.ts';
import { lanFaults } from './lan.ts';
import type { LocalFacts } from './local-facts.ts';
import type { Observation } from './observations.ts';
import { currentObservations, ownObservations } from './observed-by.ts';
import {
  joining,
  noQuorum,
  recoveryAdvice,
  speakerAdvice,
  unreachableMembers,
  voterAdvice,
} from './quorum-warnings.ts';
import { addressAdvice, addressFaults } from './service-addresses.ts';
import { serviceAdvice, serviceFaults } from './services.ts';
import { areOnlyServicesDown, outlivesQuorum, setupAdvice } from './services-only.ts';
import { olderSpeakers } from './versions.ts';

/**
 * How many probes of a VIP in a row must have failed before a refused connection is reported. A
 * single refusal may date from before a backend came up.
 */
const PERSISTENT_REFUSALS = 3;

/**
 * Guards are a host's safety mechanisms. A missing guard is normally a finding in `status`. The
 * guards listed here are the exception, and only `doctor` reports them, because the VIP and its
 * clients are protected without them.
 */
const advisoryGuards: ReadonlySet<string> = new Set([
  'arp-announce',
  'real-time',
  'fence-watchdog',
]);

/** The fields of the status document that follow from its findings. */
export function assess(
  facts: StatusFacts,
  members: readonly MemberStatus[],
  failuresLeft: number | null,
  services?: ServicesStatus,
): Pick<StatusDocument, 'verdict' | 'waitingFor' | 'findings' | 'warnings'> {
  const { view, local, reports } = facts;
  const isLeader = view.quorum && view.leader === view.selfId;
  const own = withoutState(facts) ?? detect(facts, members, failuresLeft, services);
  // The leader repeats the findings that other members have sent it. It leaves out those of
  // unreachable members, which may be out of date.
  const reporters = members.filter(
    ({ id, reachable }) => isLeader && id !== view.selfId && reachable,
  );
  const reported = reporters.flatMap((member) => reports?.of(member, view.term) ?? []);
  const findings = [...findingsOf(own, { ...local, isLeader }), ...reported];
  const lacksQuorum = own.some(({ code }) => code === 'no-quorum');
  const judgement = judge(lacksQuorum ? findings.map(withoutQuorum) : findings, local.name);
  return {
    ...judgement,
    waitingFor: own.some(({ code }) => code === 'first-api-server') ? 'first-api-server' : null,
  };
}

/** What only this host can detect. It is cheap, so that the agent can check it periodically. */
export function hostFindings(
  local: Pick<LocalFacts, 'name' | 'isPod' | 'isChartPod' | 'alarms' | 'guards'>,
): Finding[] {
  return findingsOf([...local.alarms, ...missingGuards(local)], local);
}

/**
 * The findings of a host that has no current cluster state, for example because it was removed or
 * is still joining. Null if it has the state.
 */
function withoutState(facts: StatusFacts): Detection[] | null {
  const { view, local } = facts;
  const rollback = local.alarms.filter(({ code }) => code === 'log-rolled-back');
  if (view.divergence === 'forgotten' || (view.divergence === 'excluded' && !view.removed))
    return rollback;
  if (view.removed)
    return [{ code: 'member-removed', message: 'this node was removed from the cluster' }];
  if (!view.state.members.some((member) => member.id === view.selfId)) {
    return [joining(facts), ...local.alarms, ...missingGuards(local)];
  }
  if (view.quorum || !local.isStarting || facts.transitions.length > 0) return null;
  const message = 'the agent has just started, and has not heard from a leader yet';
  return [...local.alarms, { code: 'agent-starting', message }];
}

function detect(
  facts: StatusFacts,
  members: readonly MemberStatus[],
  failuresLeft: number | null,
  services: ServicesStatus | undefined,
): Detection[] {
  const { view, local } = facts;
  const areServicesDown = areOnlyServicesDown(view.state, services);
  const isKept = outlivesQuorum(view.state.spec.vips, members, services);
  // A member whose log has diverged from the leader's is running, but looks unreachable because its
  // replies do not count. It has the finding `log-rolled-back`, so it is not also reported as
  // unreachable.
  const undiverged = members.filter(
    ({ name }) => !local.alarms.some((it) => it.code === 'log-rolled-back' && it.subject === name),
  );
  return [
    ...(view.quorum ? [] : [noQuorum(facts, members, areServicesDown)]),
    ...lanFaults(view.state),
    ...unreachableMembers(undiverged.filter(({ id }) => !local.contacts.get(id)?.isDenied)),
    ...deniedConnections(local),
    ...backendFaults(local, view.state.spec),
    ...dataPathFaults(local, local.frontends),
    ...healthCheckFaults(local),
    ...ownFaults(facts),
    ...failedProbes(facts),
    ...unreachedVips(facts),
    ...bgpFaults(bgpStatus(facts)?.sessions),
    ...addressFaults(services),
    ...serviceFaults(services, areServicesDown),
    ...local.alarms,
    ...missingGuards(local),
    ...(view.quorum ? [] : recoveryAdvice(facts, members)),
    ...firstServerAdvice(facts),
    ...setupAdvice(view.state),
    ...backendAdvice(local, facts.wallNowMs),
    ...unreachedAdvice(facts),
    ...addressAdvice(services),
    ...serviceAdvice(services),
    ...olderSpeakers(facts.view.state),
    ...speakerAdvice(undiverged),
    ...voterAdvice(facts, members, failuresLeft, isKept),
    ...expiryAdvice(view.state, facts.wallNowMs, local.caEndsWallMs),
    ...nonMemberAdvice(facts),
  ];
}

/** The next step for a cluster that has no Kubernetes yet. Not a fault. */
function firstServerAdvice({ view, local }: StatusFacts): Detection[] {
  const { spec } = view.state;
  const advertise = memberById(view.state, view.selfId)?.address ?? '';
  const api = local.awaitsFirstServer === true ? apiEndpointOf(spec, advertise) : null;
  if (api === null) return [];
  const distribution = distributionNamed(local.distribution) ?? distributionOf(spec);
  const message = 'waiting for the first API server';
  const ipv6 = api.ownIpv6 === undefined ? '' : `; first ${distribution.forIpv6(api.ownIpv6)}`;
  return [{ code: 'first-api-server', message, remedy: distribution.summary(api) + ipv6 }];
}

function nonMemberAdvice({ view, local }: StatusFacts): Detection[] {
  return ((local.isChartPod ? null : view.state.kubernetes?.nonMemberNodes) ?? []).map((name) => ({
    code: 'node-not-member',
    subject: name,
    message: `the control-plane node ${name} is not a member`,
  }));
}

/** Reports a leader that does not hold a VIP. */
function ownFaults(facts: StatusFacts): Detection[] {
  const { view, local } = facts;
  if (view.leader !== view.selfId) return routingFaults(facts);
  return local.vips
    .filter((vip) => !vip.heldHere)
    .map(({ address, reason }) => ({
      code: 'vip-not-held',
      // For an ECMP VIP this is only a degradation, because the other members still announce it.
      ...(findVip(view.state.spec.vips, address)?.ecmp && { severity: 'degraded' }),
      subject: address,
      message: `${local.name} is the leader but does not hold ${address}: ${reason}`,
    }));
}

/** Reports a routed VIP that this follower could not take over. */
function routingFaults({ view, local }: StatusFacts): Detection[] {
  const routed = new Set(view.state.spec.vips.flatMap((vip) => (vip.announce ? vip.address : [])));
  const self = memberById(view.state, view.selfId);
  if (self?.role !== 'voter' || self.draining) return [];
  return local.vips
    .filter(({ address, problem }) => routed.has(address) && problem != null)
    .map(({ address, problem }) => ({
      code: 'vip-not-announceable',
      subject: address,
      message: `this host cannot announce ${address}: ${problem}`,
    }));
}

function unreachable(from: string, { address, reason }: Observation): Detection {
  const message = `${from} cannot reach ${address}: ${reason}`;
  return { code: 'vip-unreachable', subject: `${address} from ${from}`, message };
}

/**
 * Reports the VIPs that this host has tried and failed to reach. The leader may have a valid lease
 * although no client reaches its VIPs, and only such a probe shows that.
 */
function failedProbes(facts: StatusFacts): Detection[] {
  return ownObservations(facts)
    .filter((each) => !each.reached)
    .filter(
      (each) => !hasCode(each, 'connection-refused') || (each.failures ?? 0) >= PERSISTENT_REFUSALS,
    )
    .map((each) => unreachable(facts.local.name, each));
}

/**
 * Reports the VIPs that other members cannot reach. The holder cannot see the causes itself, such
 * as port security, ARP suppression, a wrong VLAN or a firewall.
 */
function unreachedVips(facts: StatusFacts): Detection[] {
  const { state } = facts.view;
  return currentObservations(facts)
    .filter(({ reached }) => !reached)
    .map((each) => unreachable(memberName(state, each.nodeId), each));
}

function unreachedAdvice({ view, local: { unreached } }: StatusFacts): Detection[] {
  if (unreached == null || view.leader === view.selfId) return [];
  return [{ code: 'vip-given-up', message: `this host gave up the VIP because ${unreached}` }];
}

/**
 * Whether a missing guard needs no finding. Some kernels, such as Talos's, cannot have the fence's
 * rule for ARP, and the eBPF fence is enough without it.
 */
export function isDispensable(name: string, guards: readonly GuardStatus[]): boolean {
  return (
    name === 'fence-arp' && guards.some((it) => it.name === 'fence-ebpf' && it.problem === null)
  );
}

function missingGuards({ guards = [] }: Pick<LocalFacts, 'guards'>): Detection[] {
  return guards.flatMap(({ name, problem, cure: remedy }, at) => {
    if (problem === null || advisoryGuards.has(name) || isDispensable(name, guards)) return [];
    // One guard can be listed with several problems, such as one on each interface. Number them, so
    // that each finding has a subject of its own.
    const nth = guards.slice(0, at).filter((it) => it.name === name).length;
    return {
      code: name === 'fence' ? 'fence-failed' : 'guard-missing',
      subject: nth === 0 ? name : `${name} ${nth + 1}`,
      message: problem,
      remedy: remedy ?? undefined,
    };
  });
}
