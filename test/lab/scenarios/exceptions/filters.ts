/** Exceptions for a network whose anti-spoofing filter drops forwarded packets. Pure. */
import { currentState, type History, periodAt, periodsDuring, within } from '../history.ts';
import type { Violation } from '../rules.ts';
import { isOutside, type Step } from '../scenario.ts';
import { acceptorsOf, type Exception, faultsOfAcceptor, hasMoved, restarts } from './context.ts';

/** The self-test of a new pool has confirmed a filter by then, even after an election. */
const FIRST_SELF_TEST_MS = 20_000;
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
const interruptions: readonly (Step['kind'] | undefined)[] = [
  ...restarts,
  'stopped-agent',
  'hung-agent',
];

export const filters: readonly Exception[] = [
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
    name: 'A filter hangs the connections of a host whose agent is away before the first self-test',
    rules: [3, 6, 12],
    limit: 'docs/design/probes.md#effects',
    applies: isForwardedToUntestedHost,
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
