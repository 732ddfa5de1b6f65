/** Exceptions to rules 3 to 7: what a planned operation or a short silence may cost. Pure. */
import {
  currentState,
  type History,
  holdersDuring,
  periodAt,
  periodsDuring,
  stateAt,
  within,
} from '../history.ts';
import type { Violation } from '../rules.ts';
import { isOutside, vipsOf } from '../scenario.ts';
import { possibleHoldersOf } from '../soundness.ts';
import {
  cuts,
  type Exception,
  firstGrantMs,
  hasMoved,
  hasNoCandidate,
  plansOf,
  restarts,
  SAMPLE_AGE_MS,
  sinceLastStep,
} from './context.ts';

/** One round of announcements, and the time to bring a port up. */
const ANNOUNCEMENTS_MS = 2_000;
/** A restarted agent holds its VIPs again within this time. */
const RETURN_MS = 2_500;
/** TCP retransmits a SYN and a SYN-ACK after a second. */
const HANDSHAKE_RETRY_MS = 1_500;

export const operations: readonly Exception[] = [
  {
    name: 'A VIP needs a member on a Node; with `Local`, that Node must have one of the pods',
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
      // A restarted agent shows `proxy` for a moment, which excuses nothing once its VIP has left.
      return spans.some((span) =>
        within(history.samples, span).some(
          ({ member, dataPath, at: sampledAt }) =>
            dataPath !== null &&
            dataPath !== 'relay' &&
            holdersDuring(history, client.vip, { since: sampledAt, at: span.at }).has(member),
        ),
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
];

/** The hosts whose agent was being restarted when the violation occurred. */
function restartedAt({ at }: Violation, history: History): readonly string[] {
  const period = periodAt(history, at);
  if (period === undefined || !restarts.includes(period.step?.kind)) return [];
  return at <= (period.to ?? at) + RETURN_MS ? period.hosts : [];
}

function restartsOnlyCandidate(violation: Violation, history: History): boolean {
  const restarted = restartedAt(violation, history);
  return plansOf(violation, history).some(([service, state]) => {
    const candidates = possibleHoldersOf(service, state);
    return candidates.length === 1 && restarted.includes(candidates[0] ?? '');
  });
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
