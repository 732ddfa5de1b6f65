/**
 * Where a rule does not hold. Each exception needs a reason why MetalLB or keepalived would fail
 * that client too, or a price that the manual states. A false alarm fails no client, and needs a
 * reason why no member can know better. A run of many seeds counts the exceptions.
 *
 * Each exception also needs a situation in ../loop-exceptions.test.ts, which shows that a total
 * outage still breaks a rule there.
 */
import type { Millis } from '../../../src/base/clock.ts';
import type { Part } from '../../lab/scenarios/soundness.ts';
import type { Client, Clients } from './clients.ts';
import type { Machine } from './machine.ts';
import type { Rule, Wrong } from './rules.ts';
import { addressesOf, damage, isOn, keyOf, subnetOf } from './scenario.ts';
import type { Site } from './site.ts';
import type { ActiveFault, Steps } from './steps.ts';

export interface Situation extends Site {
  readonly steps: Steps;
  readonly clients: Clients;
}

export interface Exception {
  readonly name: string;
  readonly rules: readonly Rule[];
  readonly reason: string;
  /** It ends by itself, so the run waits for that. The rule's time then starts again. */
  readonly isBrief?: true;
  readonly applies: (wrong: Wrong, situation: Situation) => boolean;
}

const RESERVATION_MS: Millis = 30_000;
const LATE_ALARM_MS: Millis = 60_000;
/** An agent takes a VIP for served once it has seen another member keep it for this long. */
const CLAIMED_MS: Millis = 10_000;
/** An edit or a restart can take a VIP from its holder this much later. */
const SETTLES_MS: Millis = 3_000;
/** The leader takes a member for live until its grant has ended, which it has by then. */
const NOTICED_MS: Millis = 6_000;

export const exceptions: readonly Exception[] = [
  {
    name: 'A Service waits for the address of a deleted Service of another namespace',
    rules: ['served'],
    reason: 'the manual states the reservation as a price',
    isBrief: true,
    applies: ({ client }, { world, clients, kubernetes }) => {
      const last = clients.lastUsers.get(client?.service?.address ?? '');
      if (last === undefined || world.now >= last.at + RESERVATION_MS) return false;
      const { plan } = last.service;
      const isDeleted = kubernetes.services.get(keyOf(plan)) !== last.service;
      return isDeleted && plan.namespace !== client?.service?.namespace;
    },
  },
  {
    name: 'The Service probe cannot compare a holder that does not forward with another node',
    rules: ['served'],
    reason: 'MetalLB has no such probe, and keeps a VIP on any node that does not forward',
    applies: ({ client }, situation) => hasUncomparedHolder(client, situation),
  },
  {
    name: 'A holder that the Service probe cannot compare causes at most a warning',
    rules: ['verdict'],
    reason: 'a NetworkPolicy that rejects the probe looks the same, and MetalLB has no verdict',
    applies: ({ client, isWarnedOf }, situation) =>
      client?.failure != null &&
      hasUncomparedHolder(client, situation) &&
      (isWarnedOf === true || !isSilenceNoticed(client, situation)),
  },
  {
    name: "Without a quorum, kube-proxy sends a share of the connections to a dead node's pod",
    rules: ['served'],
    reason: 'MetalLB leaves the choice of a pod to kube-proxy too',
    applies: ({ client }, { clients, network }) =>
      !clients.hasQuorum &&
      client?.service?.policy === 'Cluster' &&
      network.servesInPart(client.address ?? ''),
  },
  {
    name: 'A drained member does not stand in for a member that has a fault',
    rules: ['served'],
    reason: 'MetalLB does not announce from a node that the administrator has excluded either',
    applies: ({ client }, situation) => client !== undefined && needsStandIn(client, situation),
  },
  {
    name: 'A device blocks the failover of a Service VIP that no agent has seen served',
    rules: ['served'],
    reason: 'MetalLB does not defend an address, so its clients end up at that device too',
    applies: ({ client }, { clients, network }) => {
      const { since = 0, at = 0 } = clients.served.get(client?.address ?? '') ?? {};
      const isBlocked = client?.service != null && network.strays.has(client.address ?? '');
      if (network.holdersOf(client?.address ?? '').length > 0) return false;
      const isNew = ({ agent }: Machine): boolean => (agent?.startedAt ?? at) > at - CLAIMED_MS;
      return isBlocked && (at - since < CLAIMED_MS || client.candidates.every(isNew));
    },
  },
  {
    name: 'A retained address that no member can hold is kept while its link may only be away',
    rules: ['served'],
    reason: 'MetalLB takes that address away at once, so the clients of the address fail too',
    applies: ({ client }, { steps, machines, network }) => {
      if (client?.service == null || client.candidates.length > 0) return false;
      if (network.holdersOf(client.address ?? '').length > 0) return false;
      const isAnySilent = withoutAgent(steps).length > 0;
      // A `Local` Service's pods may all run on nodes that lack a link which other members have.
      const isLinkInUse = machines.some(({ plan }) => isOn(subnetOf(client.address ?? ''), plan));
      return isRetained(client, steps) && (isAnySilent || isLinkInUse);
    },
  },
  {
    name: 'A Service without a ready endpoint does not change the verdict',
    rules: ['verdict'],
    reason: 'no load balancer can serve it, and MetalLB has no verdict',
    applies: ({ client }, { kubernetes }) =>
      client?.failure != null &&
      kubernetes.services.get(client.name)?.pods.every(({ isReady }) => !isReady) === true,
  },
  {
    name: "A pool names an interface, and no router sends the pool's range there",
    rules: ['verdict', 'settles'],
    reason: 'only the routers know that, and MetalLB announces such an address as well',
    applies: ({ client }, { steps }) =>
      steps.desired.pools.some(
        (pool) =>
          pool.subnet === 9 &&
          pool.interface !== null &&
          addressesOf(pool).includes(client?.address ?? ''),
      ),
  },
  {
    name: "A member that cannot reach a holder's agent calls its VIP unserved",
    rules: ['verdict'],
    reason: 'to that member the holder looks dead; the manual states this false alarm',
    applies: ({ client, alarmedMember }, situation) => {
      const member = situation.machines.find(({ name }) => name === alarmedMember);
      if (member === undefined) return false;
      const isReached = (it: Machine): boolean =>
        it === member || (situation.network.passes(member, it) && !it.faults.has('hung-agent'));
      return !holdersOf(client, situation).some(isReached);
    },
  },
  {
    name: "A new Service gets an address for which a stopped agent's kernel still answers",
    rules: ['verdict'],
    reason: 'no agent can confirm what that kernel serves; the manual states this false alarm',
    applies: ({ client, alarmedMember }, situation) => {
      const service = situation.kubernetes.services.get(client?.name ?? '');
      if (alarmedMember === undefined || service === undefined) return false;
      const stopped = holdersOf(client, situation).filter(({ agent }) => agent === null);
      return [...situation.steps.faults].some(
        (it) =>
          stopped.some((host) => it.machines.includes(host)) && !it.services.includes(service),
      );
    },
  },
  {
    name: 'A holder that has failed the probe stays blamed while no other member can probe it',
    rules: ['verdict'],
    reason: 'the leader has only the last evidence; the manual states this false alarm',
    applies: ({ client, alarmedMember, message }, situation) =>
      alarmedMember !== undefined &&
      message.includes('service-not-forwarded') &&
      probersOf(client, situation).length < 2,
  },
  {
    name: 'An address conflict, or a node that was down, is still reported for a minute',
    rules: ['verdict'],
    reason: 'a device leaves in silence, and a kubelet reports late; the manual states this delay',
    isBrief: true,
    applies: ({ client, message }, { world, steps }) =>
      client === undefined &&
      /is also in use by|has not reported its pods/.test(message) &&
      world.now < steps.healedAt + LATE_ALARM_MS,
  },
];

export function excusesOf(wrong: Wrong, situation: Situation): Exception[] {
  return exceptions.filter((it) => it.rules.includes(wrong.rule) && it.applies(wrong, situation));
}

function holdersOf(client: Client | undefined, { network }: Situation): Machine[] {
  return network.holdersOf(client?.address ?? '');
}

function isRetained(client: Client | undefined, { desired }: Steps): boolean {
  const address = client?.address;
  return address !== undefined && !desired.pools.some((it) => addressesOf(it).includes(address));
}

/** The members whose agent is down or cut off by a fault. */
function withoutAgent({ faults }: Steps): Machine[] {
  return [...faults].flatMap(({ kind, machines }) => {
    const parts: readonly Part[] = damage[kind];
    return parts.includes('agent') ? machines : [];
  });
}

/** Whether only drained members are left for a VIP that another member should hold. */
function needsStandIn(client: Client, situation: Situation): boolean {
  const { steps } = situation;
  const { service, candidates } = client;
  const isDrained = ({ name }: Machine): boolean => steps.isDrained(name);
  if (service === null || candidates.length === 0 || !candidates.every(isDrained)) return false;
  if (holdersOf(client, situation).length > 0 || hasDroppedVip(client, situation)) return false;
  const mayHold = ({ name, plan }: Machine): boolean =>
    plan.isNode && (service.policy === 'Cluster' || service.pods.includes(name));
  return withoutAgent(steps).some(mayHold);
}

/** Whether a sound member held the VIP last, and nothing has happened that would take it away. */
function hasDroppedVip(client: Client, { clients, steps }: Situation): boolean {
  // A drain that meets a fault can move the VIP to the faulty member, before the leader knows.
  const meetsDrain = ({ beganAt }: ActiveFault): boolean =>
    steps.drainedAt > beganAt - SETTLES_MS && steps.drainedAt < beganAt + NOTICED_MS;
  if ([...steps.faults].some(meetsDrain)) return false;
  const { at = 0, holders = [] } = clients.served.get(client.address ?? '') ?? {};
  const changedAt = Math.max(steps.healedAt, clients.editedAt.get(client.name) ?? 0);
  return client.candidates.some(
    (it) => holders.includes(it) && Math.max(changedAt, it.agent?.startedAt ?? 0) < at - SETTLES_MS,
  );
}

function hasUncomparedHolder(client: Client | undefined, situation: Situation): boolean {
  const drops = holdersOf(client, situation).some(({ faults }) => faults.has('no-forwarding'));
  return drops && !canCompare(client, situation);
}

/** The members that can send probes on the link of the client's VIP. */
function probersOf(client: Client | undefined, { machines }: Situation): Machine[] {
  return machines.filter(
    (it) =>
      it.isAttached(subnetOf(client?.address ?? '')) &&
      [...it.faults].every((fault) => fault === 'no-forwarding'),
  );
}

/** Whether the probe has the members that docs/design/probes.md says it needs. */
function canCompare(client: Client | undefined, situation: Situation): boolean {
  const needed = client?.service?.policy === 'Local' ? 3 : 2;
  return isProbedBy(needed, client, situation) && hasReference(client, situation);
}

/** Whether the probe runs and no node answers it, so that `status` must warn of the VIP. */
function isSilenceNoticed(client: Client, situation: Situation): boolean {
  return isProbedBy(2, client, situation) && !hasReference(client, situation);
}

function isProbedBy(members: number, client: Client | undefined, situation: Situation): boolean {
  const { machines, steps, clients } = situation;
  const lacksLink = machines.some(({ plan }) => !isOn(subnetOf(client?.address ?? ''), plan));
  if (!clients.hasQuorum || (lacksLink && isRetained(client, steps))) return false;
  return probersOf(client, situation).length >= members;
}

/** Whether a node answers the probe. A drained member is probed only for a VIP that it holds. */
function hasReference(client: Client | undefined, { network, steps }: Situation): boolean {
  if (client?.service?.policy === 'Local' && network.rejectsProbes) return false;
  return client?.candidates.some(({ name }) => !steps.isDrained(name)) === true;
}
