/**
 * Where a rule does not hold, each with the documented limit that says so. Pure. An exception
 * covers only the clients, the VIP and the time that its limit names. A fault that the manual does
 * not admit belongs in no row.
 */
import {
  alarmOf,
  currentState,
  type History,
  hasFailed,
  holdersDuring,
  type Period,
  periodAt,
  periodsDuring,
  type Span,
  stateAt,
  statesDuring,
  within,
} from './history.ts';
import type { Violation } from './rules.ts';
import { isOutside, type ServicePlan, type State, type Step, vipsOf } from './scenario.ts';
import { candidatesOf, faultsDuring, hasQuorum, hasSoundCandidate, isBroken } from './soundness.ts';

export interface Exception {
  readonly name: string;
  readonly rules: readonly Violation['rule'][];
  readonly limit: string;
  readonly applies: (violation: Violation, history: History) => boolean;
}

/** A connection may be younger than the latest samples. */
const SAMPLE_AGE_MS = 2_000;
const GRANT_MS = { steady: 7_500, lan: 1_000 };
/** After a kill, the next agent waits for one grant and this long before it asks for a grant. */
const TAKEOVER_MS = 2_000;
/** A member whose cable is back reconnects within this time. */
const RECONNECT_MS = 2_000;
/** One round of announcements, and the time to bring a port up. */
const ANNOUNCEMENTS_MS = 2_000;
/** The record of a move can follow the break that it causes by this long. */
const MOVE_SEEN_MS = 500;
/** A restarted agent holds its VIPs again within this time. */
const RETURN_MS = 2_500;
/** All members know of a restarted kube-proxy within this time. */
const PROXY_SEEN_MS = 5_000;
/** TCP retransmits a SYN and a SYN-ACK after a second. */
const HANDSHAKE_RETRY_MS = 1_500;
/** The probe has compared all members by then. */
const PROBED_MS = 30_000;
/** The self-test of a new pool has confirmed a filter by then, even after an election. */
const FIRST_SELF_TEST_MS = 20_000;
/** A run of failures that is less likely than this is an outage, and not bad luck. */
const LEAST_CHANCE = 1e-4;

const movingSteps: readonly (Step['kind'] | undefined)[] = [
  'drain',
  'restart-agent',
  'restart-agents',
  'promote',
  'rebalance',
  'scale',
  'set-policy',
  'silence',
];
/** After these, an agent counts as killed. On a read-only disk, it cannot record its stop. */
const killingSteps: readonly Step['kind'][] = ['lost-quorum', 'read-only-disk'];
const cuts: readonly (Step['kind'] | undefined)[] = ['cable', 'silence'];
const restarts: readonly (Step['kind'] | undefined)[] = [
  'restart-agent',
  'restart-agents',
  'upgrade',
  'promote',
];
const interruptions: readonly (Step['kind'] | undefined)[] = [
  ...restarts,
  'stopped-agent',
  'hung-agent',
];

export const exceptions: readonly Exception[] = [
  {
    name: 'A Service without a ready endpoint does not change the verdict',
    rules: [1],
    limit: 'docs/reference/limits.md#scope',
    applies: (violation, history) =>
      plansOf(violation, history).some(([{ pods }, { deadPods }]) =>
        pods.every((it) => deadPods.includes(it)),
      ),
  },
  {
    name: 'With `br_netfilter`, a bridged holder cannot forward to the pods of other nodes',
    rules: [2, 4, 6, 7, 13],
    limit:
      'docs/reference/known-issues.md#some-connections-to-a-cluster-service-time-out-on-bridged-nics',
    applies: (violation, history) =>
      currentState(history).network === 'bridged-nics' &&
      (reportsOnlyBridge(violation, history) || isDroppedByBridge(violation, history)),
  },
  {
    name: 'The finding about a bridged holder disappears while that holder hangs',
    rules: [1],
    limit: 'docs/design/connections.md#a-status-that-is-briefly-wrong',
    applies: (violation, history) => {
      const holders = holdersDuring(history, violation.client?.vip ?? '', violation);
      const isHungHolder = ({ step, hosts }: Period): boolean =>
        (step?.kind === 'hung-host' || step?.kind === 'hung-agent') &&
        hosts.some((it) => holders.has(it));
      return (
        currentState(history).network === 'bridged-nics' &&
        violation.sample?.verdict !== 'healthy' &&
        isDroppedByBridge(violation, history) &&
        faultsDuring(history, violation).some(isHungHolder)
      );
    },
  },
  {
    name: 'A member that is cut off reports its own view',
    rules: [2],
    limit: 'docs/reference/limits.md#scope',
    applies: (violation, history) =>
      cuts.some((kind) => kind && faultsBefore(violation, history, kind, RECONNECT_MS).length > 0),
  },
  {
    name: 'After an agent is killed while a Service is spread, the next one misses some holders at first',
    rules: [2],
    limit: 'docs/design/connections.md#a-status-that-is-briefly-wrong',
    applies: (violation, history) => {
      const { sample, at } = violation;
      const { services, onQuorumLoss } = stateAt(history, at);
      const serviceVips = services.flatMap(vipsOf);
      const { unserved = [] } = sample ?? {};
      return (
        onQuorumLoss === 'keep' &&
        unserved.length > 0 &&
        unserved.every((vip) => serviceVips.includes(vip)) &&
        killingSteps
          .flatMap((kind) => faultsBefore(violation, history, kind, firstGrantMs(history)))
          .some((period) => wasSpreading(period, history))
      );
    },
  },
  {
    name: 'A VIP that answers no probe counts as not forwarded while kube-proxy is down',
    rules: [2],
    limit: 'docs/reference/known-issues.md#a-vip-that-works-is-not-forwarded',
    applies: reportsOnlyEmptyPorts,
  },
  {
    name: 'A member with an unwritable disk still serves its VIPs, but they count as moving for one grant',
    rules: [2],
    limit: 'docs/reference/known-issues.md#a-vip-that-works-is-shown-without-a-holder',
    applies: reportsOnlyUnconfirmedMoves,
  },
  {
    name: 'If a spreading agent was killed, its VIPs count as held for one grant once the quorum returns',
    rules: [1],
    limit: 'docs/design/connections.md#a-status-that-is-briefly-wrong',
    applies: ({ client, sample, at }, history) => {
      if (client?.service == null) return false;
      const holder = sample?.holders[client.vip] ?? '';
      return periodsDuring(history, { since: at - firstGrantMs(history), at }).some(
        (period) =>
          period.step?.kind === 'lost-quorum' &&
          period.hosts.includes(holder) &&
          heldSpreadVip(holder, period, history),
      );
    },
  },
  {
    name: 'A VIP needs an undrained member on a Node; with `Local`, that Node must have one of the pods',
    rules: [3, 4, 6, 7],
    limit: 'docs/guides/service-failover.md#which-member-holds-a-vip',
    applies: (violation, history) =>
      violation.client === undefined
        ? reportsOnlyMissingCandidates(violation, history)
        : plansOf(violation, history, sinceLastStep(violation, history)).some(([service, state]) =>
            hasNoCandidate(service, state),
          ),
  },
  {
    name: 'Only `relay` preserves connections to the control-plane VIP',
    rules: [3],
    limit: 'docs/reference/limits.md#scope',
    applies: (violation, history) => {
      const { client, since, at } = violation;
      if (client?.service !== null || !hasMoved(violation, history)) return false;
      const { since: stepAt } = sinceLastStep(violation, history);
      // The data path that accepted the connection, and those on both sides of the move.
      const spans = [
        { since: since - SAMPLE_AGE_MS, at: since + SAMPLE_AGE_MS },
        { since: stepAt - SAMPLE_AGE_MS, at },
      ];
      return spans.some((span) => {
        const holders = holdersDuring(history, client.vip, span);
        return within(history.samples, span).some(
          ({ member, dataPath }) =>
            holders.has(member) && dataPath !== null && dataPath !== 'relay',
        );
      });
    },
  },
  {
    name: 'Behind an anti-spoofing filter, a move that an operation requires resets connections',
    rules: [3],
    limit: 'docs/reference/requirements.md#network',
    applies: (violation, history) => {
      const { client, at, error } = violation;
      return (
        currentState(history).network === 'anti-spoofing' &&
        client?.service != null &&
        isOutside(client) &&
        error === 'ECONNRESET' &&
        movingSteps.includes(periodAt(history, at)?.step?.kind) &&
        hasMoved(violation, history)
      );
    },
  },
  {
    name: 'Switching `spread` on or off can reset connections',
    rules: [3],
    limit: 'docs/guides/spread.md#turn-it-on',
    applies: (violation, history) => {
      const { client, server, at } = violation;
      const { step, from = 0 } = periodAt(history, at) ?? {};
      if (step?.kind !== 'set-policy' || step.service !== client?.service) return false;
      const plans = plansOf(violation, history, { since: from - 1, at });
      // A connection that a former holder has accepted passes through that host.
      const holders = holdersDuring(history, client.vip, violation);
      const isOnHolder = holders.size === 1 && holders.has(server ?? '');
      return isOutside(client) && !isOnHolder && plans.some(([it]) => it.policy === 'spread');
    },
  },
  {
    name: 'A stopped agent does not pass connections on to a former holder that has lost its pod',
    rules: [3],
    limit: 'docs/guides/service-failover.md#connections-in-a-planned-move',
    applies: (violation, history) => {
      const { client, server, at } = violation;
      if (client === undefined || !isOutside(client) || server == null) return false;
      const holders = holdersDuring(history, client.vip, violation);
      // The VIP returns to a former holder that is still a candidate, and then needs no agent.
      const hasLostPod = plansOf(violation, history, { since: at, at }).some(
        ([{ policy, pods }]) => policy === 'Local' && !pods.includes(server),
      );
      const isBehindStopped = restartedAt(violation, history).some(
        (host) => host !== server && holders.has(host),
      );
      return holders.has(server) && hasLostPod && isBehindStopped;
    },
  },
  {
    name: 'A handshake that loses a packet just before its VIP moves can be reset',
    rules: [3, 6],
    limit: 'docs/design/connections.md#a-move-at-a-bad-moment',
    applies: ({ client, since, error, server = null }, history) =>
      currentState(history).network === 'packet-loss' &&
      client?.service != null &&
      isOutside(client) &&
      error === 'ECONNRESET' &&
      server === null &&
      holdersDuring(history, client.vip, { since, at: since + HANDSHAKE_RETRY_MS }).size > 1,
  },
  {
    name: 'In a pool with `keep`, two hosts answer while they cannot hear each other',
    rules: [5],
    limit: 'docs/design/without-quorum.md',
    applies: ({ vip = '', hosts = [], at }, history) => {
      const { services, onQuorumLoss } = stateAt(history, at);
      return (
        onQuorumLoss === 'keep' &&
        services.flatMap(vipsOf).includes(vip) &&
        periodsDuring(history, { since: at - ANNOUNCEMENTS_MS, at }).some(
          (it) => cuts.includes(it.step?.kind) && it.hosts.some((host) => hosts.includes(host)),
        )
      );
    },
  },
  {
    name: 'In a pool with `release`, a restart of the only candidate interrupts its VIP',
    rules: [6],
    limit: 'docs/guides/service-failover.md#when-only-one-member-can-hold-it',
    applies: (violation, history) =>
      stateAt(history, violation.at).onQuorumLoss === 'release' &&
      restartsOnlyCandidate(violation, history),
  },
  {
    name: 'While a speaker is reset to become a voter, a VIP that only it can hold is down',
    rules: [6],
    limit: 'docs/guides/roles.md#operation',
    applies: (violation, history) =>
      periodAt(history, violation.at)?.step?.kind === 'promote' &&
      violation.client !== undefined &&
      isOutside(violation.client) &&
      restartsOnlyCandidate(violation, history),
  },
  {
    name: 'While the only voter restarts, there is no control-plane VIP and no `release` VIP',
    rules: [6],
    limit: 'docs/guides/service-failover.md#without-a-quorum',
    applies: (violation, history) => {
      const { hosts, onQuorumLoss } = stateAt(history, violation.at);
      const voters = hosts.filter(({ role }) => role === 'voter');
      return (
        (violation.client?.service === null || onQuorumLoss === 'release') &&
        voters.length === 1 &&
        restartedAt(violation, history).includes(voters[0]?.name ?? '')
      );
    },
  },
  {
    name: 'Connections through a live holder to the pod of a dead node wait for Kubernetes',
    rules: [12],
    limit: 'docs/guides/dead-nodes.md#open-connections',
    applies: (violation, history) =>
      faultsOfServer(violation, history).length > 0 &&
      plansOf(violation, history).some(([{ policy }]) => policy === 'Cluster') &&
      !acceptorsOf(violation, history).has(violation.server ?? ''),
  },
  {
    name: "While a spread node's interface is missing, its connections hang",
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      plansOf(violation, history).some(([{ policy }]) => policy === 'spread') &&
      faultsOfServer(violation, history).some(({ step }) => step?.kind === 'recreated-link'),
  },
  {
    name: 'If a former holder reboots after a planned move, its old connections hang until its agent runs',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      violation.client?.service != null &&
      faultsOfAcceptor(violation, history).some(({ step, hosts: [host = ''], from }) => {
        const before = { since: from - MOVE_SEEN_MS, at: from };
        const wasHolder = holdersDuring(history, violation.client?.vip ?? '', before).has(host);
        return step?.kind === 'quick-reboot' && !wasHolder;
      }),
  },
  {
    name: 'If the Service probe takes a VIP from a holder that is rebooting, its old connections hang',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      violation.client?.service != null &&
      faultsOfAcceptor(violation, history).some(({ step, hosts: [host = ''], from }) => {
        const blame = `${host} cannot forward Service traffic: it does not answer probes`;
        const duringGrant = { since: from, at: from + grantMs(history) };
        const isBlamed = within(history.samples, duringGrant).some(({ warnings }) =>
          warnings.some((it) => it.startsWith(blame)),
        );
        return step?.kind === 'quick-reboot' && isBlamed;
      }),
  },
  {
    name: 'The connections of a failed holder hang if they are passed on to a former holder without a pod',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      faultsOfAcceptor(violation, history).length > 0 && hasHolderWithoutPod(violation, history),
  },
  {
    name: 'A lost connection hangs if the next holder still tracks an earlier one from the same port',
    rules: [12],
    limit: 'docs/design/connections.md#a-client-port-that-is-used-again',
    applies: isTakenForEarlierConnection,
  },
  {
    name: 'While the only voter hangs, its Service connections wait for 40 s',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-answers-again',
    applies: (violation, history) => {
      const voters = stateAt(history, violation.at).hosts.filter(({ role }) => role === 'voter');
      return faultsOfServer(violation, history).some(
        ({ step, hosts }) =>
          step?.kind === 'hung-host' && voters.every(({ name }) => hosts.includes(name)),
      );
    },
  },
  {
    name: 'In a pool with `release`, the fence of a hung agent stops its connections',
    rules: [12],
    limit: 'docs/design/connections.md#an-agent-that-is-not-running',
    applies: (violation, history) =>
      violation.client?.service != null &&
      stateAt(history, violation.at).onQuorumLoss === 'release' &&
      faultsOfAcceptor(violation, history).some(({ step }) => step?.kind === 'hung-agent'),
  },
  {
    name: 'Without a quorum, a filter that the self-test has not found yet hangs forwarded connections',
    rules: [12],
    limit: 'docs/reference/known-issues.md#connections-hang-after-a-drain',
    applies: (violation, history) =>
      currentState(history).network === 'anti-spoofing' &&
      faultsOfAcceptor(violation, history).some(
        ({ step, from }) => step?.kind === 'lost-quorum' && from < FIRST_SELF_TEST_MS,
      ) &&
      !isFilterReported(history, violation.at),
  },
  {
    name: 'If an agent stops, hangs or restarts before the first self-test, a filter hangs the connections of its host',
    rules: [3, 6, 12],
    limit: 'docs/design/probes.md#effects',
    applies: isForwardedToUntestedHost,
  },
  {
    name: 'The clients that a stale announcement misleads can fail until the holder announces again',
    rules: [3, 6],
    limit: 'docs/reference/requirements.md#virtual-machines',
    applies: ({ client, at }, history) => {
      const { step, from = 0 } = periodAt(history, at) ?? {};
      if (step?.kind !== 'stale-announcement' || client === undefined) return false;
      const awaitsGrant =
        client.service !== null && stateAt(history, at).onQuorumLoss === 'release';
      return at - from <= (awaitsGrant ? firstGrantMs(history) : ANNOUNCEMENTS_MS);
    },
  },
  {
    // MetalLB leaves the choice of a pod to kube-proxy too. Rule 7 says where Holdfast does better.
    name: 'kube-proxy sends connections to the pod of a dead node until Kubernetes withdraws the pod',
    rules: [13],
    limit: 'docs/guides/dead-nodes.md',
    applies: (violation, history) => {
      const faults = faultsDuring(history, violation);
      const isInside = violation.client !== undefined && !isOutside(violation.client);
      return plansOf(violation, history).some(
        ([{ policy, pods }, { deadPods }]) =>
          (isInside || policy === 'Cluster') &&
          pods.some((it) => isBroken('pod', it, faults) && !deadPods.includes(it)),
      );
    },
  },
  {
    name: 'A node that does not forward is not reported if the Service probe cannot compare it with another',
    rules: [1],
    limit: 'docs/guides/service-failover.md#nodes-that-cannot-forward',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(({ isHolder, isSpreadTo }) => isHolder || isSpreadTo),
  },
  {
    // MetalLB has no such probe, and keeps a VIP on any node that does not forward. But it sends
    // clients only to the holder, so this is no reason for the other nodes of a spread VIP.
    name: 'A holder that does not forward keeps its VIP if the Service probe cannot compare it with another node',
    rules: [13],
    limit: 'docs/guides/service-failover.md#nodes-that-cannot-forward',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(({ isHolder }) => isHolder),
  },
  {
    name: 'A node that does not forward keeps its share of a spread Service that cannot be probed',
    rules: [13],
    limit:
      'docs/reference/known-issues.md#some-connections-to-a-service-fail-and-the-verdict-stays-healthy',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(
        ({ isSpreadTo, canBeProbed }) => isSpreadTo && !canBeProbed,
      ),
  },
  {
    // The lab has no watchdog, so its agents stay frozen for longer than real ones.
    name: 'The clients on a member use the rules of its hung agent until the watchdog ends that agent',
    rules: [13],
    limit: 'docs/design/data-paths.md#when-a-member-has-no-agent',
    applies: (violation, history) => {
      const { client } = violation;
      const { clientNode } = currentState(history);
      return (
        client?.service === null &&
        !isOutside(client) &&
        faultsDuring(history, violation).some(
          ({ step, hosts }) => step.kind === 'hung-agent' && hosts.includes(clientNode),
        )
      );
    },
  },
];

function isFilterReported({ samples }: History, at: number): boolean {
  return within(samples, { since: 0, at }).some(({ warnings }) =>
    warnings.some((it) => it.includes('anti-spoofing filter')),
  );
}

/**
 * A host takes part in the self-test only while its agent runs. If the agent is interrupted before
 * the first test, the VIP moves, and the new holder forwards the host's connections into a filter
 * that no member knows of. The host is still untested for some seconds after its agent is back, so
 * this lasts until the next step begins.
 */
function isForwardedToUntestedHost(violation: Violation, history: History): boolean {
  const { client, rule } = violation;
  if (currentState(history).network !== 'anti-spoofing') return false;
  if (client === undefined || !isOutside(client)) return false;
  // For the control plane, rule 3 has the exception about `relay`, and rule 6 must hold.
  if (client.service === null && rule !== 12) return false;
  const acceptors = acceptorsOf(violation, history);
  const { from: stepAt = 0 } = periodAt(history, violation.at) ?? {};
  return periodsDuring(history, {
    since: Math.max(stepAt, violation.since),
    at: violation.at,
  }).some(
    ({ step, hosts, from, refusal }) =>
      interruptions.includes(step?.kind) &&
      refusal === undefined &&
      hosts.some((it) => acceptors.has(it)) &&
      from < FIRST_SELF_TEST_MS &&
      !isFilterReported(history, from),
  );
}

/** Whether the VIP has returned to a host that got an earlier SYN from the connection's port. */
function isTakenForEarlierConnection(violation: Violation, history: History): boolean {
  const { client, port, since, at } = violation;
  if (client?.service == null) return false;
  // While no host answers for the VIP, the client sends to the MAC of the last one that did.
  const receiversAt = (time: number): readonly string[] =>
    history.answers.findLast((it) => it.vip === client.vip && it.at <= time && it.hosts.length > 0)
      ?.hosts ?? [];
  return history.handshakes
    .filter((it) => it.client === client && it.port === port && it.at < since)
    .flatMap((it) => receiversAt(it.at))
    .some((host) => receiversAt(at).includes(host) && !receiversAt(since).includes(host));
}

interface UnnoticedDrop {
  readonly canBeProbed: boolean;
  readonly isHolder: boolean;
  readonly isSpreadTo: boolean;
}

/** The nodes that drop an outside client's new connections, where the Service probe is blind. */
function unnoticedDrops(violation: Violation, history: History): readonly UnnoticedDrop[] {
  const { client } = violation;
  if (client === undefined || !isOutside(client)) return [];
  const faults = faultsDuring(history, violation);
  const dropping = faults.flatMap(({ step, hosts }) =>
    step.kind === 'no-forwarding' ? hosts : [],
  );
  const holders = holdersDuring(history, client.vip, violation);
  return plansOf(violation, history).flatMap(([service, state]) => {
    const canCompare =
      isProbed(service, state) &&
      hasQuorum(state, faults) &&
      hasSoundCandidate(service, state, faults);
    if (canCompare) return [];
    return dropping.map((host) => ({
      canBeProbed: isProbed(service, state),
      isHolder: holders.has(host),
      isSpreadTo: service.policy === 'spread' && service.pods.includes(host),
    }));
  });
}

function isProbed({ protocols, sourceRanges }: ServicePlan, { probe }: State): boolean {
  return probe && protocols.includes('tcp') && sourceRanges !== 'router';
}

/** The hosts that held the client's VIP when its connection began. */
function acceptorsOf({ client, since }: Violation, history: History): Set<string> {
  return holdersDuring(history, client?.vip ?? '', { since: since - MOVE_SEEN_MS, at: since });
}

function faultsOfAcceptor(violation: Violation, history: History): Period[] {
  const { at } = violation;
  const acceptors = acceptorsOf(violation, history);
  return periodsDuring(history, { since: at, at }).filter(({ hosts }) =>
    hosts.some((it) => acceptors.has(it)),
  );
}

/**
 * Whether a host has held the VIP under `Cluster`, and has no pod now that it is `Local`. The
 * clients never close their long connections, so it has them until they break.
 */
function hasHolderWithoutPod(violation: Violation, history: History): boolean {
  const { client, since, at } = violation;
  if (client === undefined || !isOutside(client)) return false;
  const { from } =
    periodsDuring(history, { since: 0, at: since }).findLast(
      ({ step }) => step?.kind === 'set-policy' && step.service === client.service,
    ) ?? {};
  if (from === undefined) return false;
  const planAt = (time: number): ServicePlan | undefined =>
    stateAt(history, time).services.find(({ name }) => name === client.service);
  const plan = planAt(at);
  const holders = [...holdersDuring(history, client.vip, { since: 0, at: from })];
  const hasLostConnections = within(history.breaks, { since: from, at: since }).some(
    (it) => it.client === client && it.openedAt < from,
  );
  return (
    planAt(from - 1)?.policy === 'Cluster' &&
    plan?.policy === 'Local' &&
    holders.some((it) => !plan.pods.includes(it)) &&
    !hasLostConnections
  );
}

function faultsOfServer({ server, at }: Violation, history: History): Period[] {
  return periodsDuring(history, { since: at, at }).filter(({ hosts }) =>
    hosts.includes(server ?? ''),
  );
}

export function hasNoCandidate(service: ServicePlan, state: State): boolean {
  return candidatesOf(service, state).length === 0;
}

/** The client's Service in each state of the span. Empty for the control-plane VIP. */
function plansOf(violation: Violation, history: History, span: Span = violation) {
  return statesDuring(history, span).flatMap((state) =>
    state.services
      .filter(({ name }) => name === violation.client?.service)
      .map((service) => [service, state] as const),
  );
}

/** From the start of the latest step. An operation changes the state only when it returns. */
function sinceLastStep({ at, rule }: Violation, history: History): Span {
  if (rule === 4) return { since: at, at };
  const period = periodAt(history, at);
  return { since: period?.from ?? 0, at: Math.max(at, period?.to ?? at) };
}

/** Whether the client's VIP has left its holder since the latest step began, or may have. */
function hasMoved(violation: Violation, history: History): boolean {
  const { since } = sinceLastStep(violation, history);
  const span = { since: since - MOVE_SEEN_MS, at: violation.at + MOVE_SEEN_MS };
  const holders = holdersDuring(history, violation.client?.vip ?? '', span);
  // A restart takes the VIP from its holder even if no other member gets it. The reset then comes
  // with the client's next retransmission, which can be seconds later.
  const { step, hosts = [] } = periodAt(history, violation.at) ?? {};
  const isRestarted = restarts.includes(step?.kind) && hosts.some((host) => holders.has(host));
  return span.at > history.now || holders.size > 1 || isRestarted;
}

/** The hosts whose agent was being restarted when the violation occurred. */
function restartedAt({ at }: Violation, history: History): readonly string[] {
  const period = periodAt(history, at);
  if (period === undefined || !restarts.includes(period.step?.kind)) return [];
  return at <= (period.to ?? at) + RETURN_MS ? period.hosts : [];
}

function restartsOnlyCandidate(violation: Violation, history: History): boolean {
  const restarted = restartedAt(violation, history);
  return plansOf(violation, history).some(([service, state]) => {
    const candidates = candidatesOf(service, state);
    return candidates.length === 1 && restarted.includes(candidates[0] ?? '');
  });
}

/** The member's own faults that were active when its false alarm began, or up to `ms` before. */
function faultsBefore(violation: Violation, history: History, kind: Step['kind'], ms: number) {
  const { member = '', alarmSince = violation.at } = violation;
  return periodsDuring(history, { since: alarmSince - ms, at: violation.sample?.at ?? 0 }).filter(
    ({ step, hosts }) => step?.kind === kind && hosts.includes(member),
  );
}

/** `add-port` gives a UDP Service a TCP port without endpoints, which the probe then uses. */
function reportsOnlyEmptyPorts({ sample, at }: Violation, history: History): boolean {
  const { unserved = [], holders = {} } = sample ?? {};
  const edited = periodsDuring(history, { since: 0, at }).flatMap(({ step }) =>
    step?.kind === 'add-port' ? step.service : [],
  );
  const silent = stateAt(history, at)
    .services.filter(({ name, protocols }) => edited.includes(name) && !protocols.includes('tcp'))
    .flatMap(vipsOf);
  const withoutProxy = periodsDuring(history, { since: at - PROXY_SEEN_MS, at }).flatMap(
    ({ step, hosts }) => (step?.kind === 'restart-kube-proxy' ? hosts : []),
  );
  const isExplained = (vip: string): boolean =>
    silent.includes(vip) && withoutProxy.includes(holders[vip] ?? '');
  return unserved.length > 0 && unserved.every(isExplained);
}

/** The member has named a host with a failed disk as the holder of each, at most a grant ago. */
function reportsOnlyUnconfirmedMoves({ sample, member, at }: Violation, history: History): boolean {
  const { unserved = [] } = sample ?? {};
  const span = { since: at - firstGrantMs(history), at };
  const unwritable = periodsDuring(history, span).flatMap(({ step, hosts }) =>
    step?.kind === 'full-disk' || step?.kind === 'read-only-disk' ? hosts : [],
  );
  const serviceVips = stateAt(history, at).services.flatMap(vipsOf);
  const samples = within(history.samples, span).filter((it) => it.member === member);
  const isExplained = (vip: string): boolean =>
    serviceVips.includes(vip) && samples.some((it) => unwritable.includes(it.holders[vip] ?? ''));
  return unserved.length > 0 && unserved.every(isExplained);
}

function grantMs(history: History): number {
  return GRANT_MS[currentState(history).timing ?? 'steady'];
}

function firstGrantMs(history: History): number {
  return grantMs(history) + TAKEOVER_MS;
}

/** Every member on the link takes part in spreading, not only the holder. */
function wasSpreading({ from }: Period, history: History): boolean {
  return stateAt(history, from).services.some(({ policy }) => policy === 'spread');
}

/** Whether the host held a spread VIP when the period began. */
function heldSpreadVip(host: string, { from }: Period, history: History): boolean {
  const span = { since: from - SAMPLE_AGE_MS, at: from };
  return stateAt(history, from)
    .services.filter(({ policy }) => policy === 'spread')
    .flatMap(vipsOf)
    .some((vip) => holdersDuring(history, vip, span).has(host));
}

/** A member's verdict may be as bad as the Services without a candidate make it, and no worse. */
function reportsOnlyMissingCandidates({ sample }: Violation, history: History): boolean {
  const state = currentState(history);
  const missing = state.services.filter((it) => hasNoCandidate(it, state));
  if (sample === undefined || missing.length === 0) return false;
  const vips = missing.flatMap(vipsOf);
  const mayBeDown = state.controlPlane === null && missing.length === state.services.length;
  return (
    (sample.verdict === 'degraded' || (sample.verdict === 'down' && mayBeDown)) &&
    sample.unserved.length > 0 &&
    sample.unserved.every((vip) => vips.includes(vip)) &&
    sample.faults.every((code) => code === 'service-no-holder' || code === 'service-not-forwarded')
  );
}

/**
 * A member may be DEGRADED because of the bridge, until the probe has shown for each `Cluster`
 * Service that its holder has all pods.
 */
function reportsOnlyBridge({ rule, sample, at }: Violation, history: History): boolean {
  const state = currentState(history);
  const services = state.services.filter(({ policy }) => policy === 'Cluster');
  const vips = services.flatMap(vipsOf);
  const isSettled = periodsDuring(history, { since: at - PROBED_MS, at }).length === 0;
  if (sample === undefined) return false;
  const warnings = sample.warnings.filter((it) => !it.includes("cannot reach other nodes' pods"));
  // Rule 2 allows other faults, such as a dead voter, if they make no claim about clients.
  const isOnlyCause =
    rule === 2
      ? alarmOf({ ...sample, warnings }) === null
      : sample.faults.every((it) => it === 'service-bridge' || it === 'service-not-forwarded');
  return (
    sample.verdict === 'degraded' &&
    services.some((service) => !isSettled || !canShowAllPodsOnHolder(service, state)) &&
    sample.faults.includes('service-bridge') &&
    isOnlyCause &&
    sample.unserved.every((vip) => rule === 4 && vips.includes(vip))
  );
}

/** The probe must fail every other Node, and it leaves out a drained member. */
function canShowAllPodsOnHolder(service: ServicePlan, state: State): boolean {
  return (
    service.pods.length === 1 &&
    state.drained.length === 0 &&
    candidatesOf(service, state).length > 1 &&
    canProbeFindPod(service, state)
  );
}

/** The probe moves a VIP within seconds, but only to a member that answers every SYN. */
function canProbeFindPod(service: ServicePlan, state: State): boolean {
  const canProbe = isProbed(service, state);
  const live = service.pods.filter((it) => !state.deadPods.includes(it));
  return canProbe && live.length === 1 && candidatesOf(service, state).includes(live[0] ?? '');
}

/** Clients outside reach only the holder's own pods, so a holder with a pod serves its share. */
function isDroppedByBridge(violation: Violation, history: History): boolean {
  const { client, rule, at } = violation;
  if (client === undefined) return false;
  const span = { since: violation.since - SAMPLE_AGE_MS, at };
  const holders = [...holdersDuring(history, client.vip, span)];
  const attempts = within(history.attempts, { since: 0, at }).filter(
    (it) => it.client === client && it.outcome !== null,
  );
  const failuresInRow = attempts.length - 1 - attempts.findLastIndex((it) => !hasFailed(it));
  const isExplained = (holder: string, service: ServicePlan, state: State): boolean => {
    const { pods } = service;
    if (pods.includes(holder) && !state.deadPods.includes(holder))
      return pods.length > 1 && (1 - 1 / pods.length) ** failuresInRow >= LEAST_CHANCE;
    return rule >= 6 || !canProbeFindPod(service, state);
  };
  return (
    isOutside(client) &&
    plansOf(violation, history, span).some(
      ([service, state]) =>
        service.policy === 'Cluster' && holders.some((it) => isExplained(it, service, state)),
    )
  );
}
