/** What an exception is, and the questions about a violation that several of them ask. Pure. */
import {
  currentState,
  type History,
  hasFailed,
  holdersDuring,
  type Period,
  periodAt,
  periodsDuring,
  type Span,
  statesDuring,
  within,
} from '../history.ts';
import type { Violation } from '../rules.ts';
import type { ServicePlan, State, Step } from '../scenario.ts';
import { possibleHoldersOf } from '../soundness.ts';

/**
 * Each exception needs a situation in test/unit/lab/scenario-total-outages.test.ts, which shows
 * that it does not excuse a total outage.
 */
export interface Exception {
  readonly name: string;
  readonly rules: readonly Violation['rule'][];
  readonly limit: string;
  readonly applies: (violation: Violation, history: History) => boolean;
}

/** A connection may be younger than the latest samples. */
export const SAMPLE_AGE_MS = 2_000;
const GRANT_MS = { steady: 7_500, lan: 1_000 };
/** After a kill, the next agent waits for one grant and this long before it asks for a grant. */
const TAKEOVER_MS = 2_000;
/** The record of a move can follow the break that it causes by this long. */
export const MOVE_SEEN_MS = 500;
/** A run of failures that is less likely than this is an outage, and not bad luck. */
const LEAST_CHANCE = 1e-4;
export const cuts: readonly (Step['kind'] | undefined)[] = ['cable', 'silence'];
export const restarts: readonly (Step['kind'] | undefined)[] = [
  'restart-agent',
  'restart-agents',
  'upgrade',
  'promote',
];

export function isProbed({ protocols, sourceRanges }: ServicePlan, { probe }: State): boolean {
  return probe && protocols.includes('tcp') && sourceRanges !== 'router';
}

/** The hosts that held the client's VIP when its connection began. */
export function acceptorsOf({ client, since }: Violation, history: History): Set<string> {
  return holdersDuring(history, client?.vip ?? '', { since: since - MOVE_SEEN_MS, at: since });
}

/**
 * The hosts that held the client's VIP when the violation ended. A limit of an earlier holder does
 * not explain why a VIP that has left it stays down.
 */
export function lastHoldersOf({ client, at }: Violation, history: History): Set<string> {
  return holdersDuring(history, client?.vip ?? '', { since: at - SAMPLE_AGE_MS, at });
}

/**
 * Whether chance explains the client's latest failures, if each attempt fails with the probability
 * `share`. With one of two pods dead, 13 failures in a row are bad luck, and 14 are an outage.
 */
export function failsOnlyShare(violation: Violation, history: History, share: number): boolean {
  const attempts = within(history.attempts, { since: 0, at: violation.at }).filter(
    (it) => it.client === violation.client && it.outcome !== null,
  );
  const failuresInRow = attempts.length - 1 - attempts.findLastIndex((it) => !hasFailed(it));
  return share ** failuresInRow >= LEAST_CHANCE;
}

export function faultsOfAcceptor(violation: Violation, history: History): Period[] {
  const { at } = violation;
  const acceptors = acceptorsOf(violation, history);
  return periodsDuring(history, { since: at, at }).filter(({ hosts }) =>
    hosts.some((it) => acceptors.has(it)),
  );
}

export function hasNoCandidate(service: ServicePlan, state: State): boolean {
  return possibleHoldersOf(service, state).length === 0;
}

/** The client's Service in each state of the span. Empty for the control-plane VIP. */
export function plansOf(violation: Violation, history: History, span: Span = violation) {
  return statesDuring(history, span).flatMap((state) =>
    state.services
      .filter(({ name }) => name === violation.client?.service)
      .map((service) => [service, state] as const),
  );
}

/** From the start of the latest step. An operation changes the state only when it returns. */
export function sinceLastStep({ at, rule }: Violation, history: History): Span {
  if (rule === 4) return { since: at, at };
  const period = periodAt(history, at);
  return { since: period?.from ?? 0, at: Math.max(at, period?.to ?? at) };
}

/** Whether the client's VIP has left its holder since the latest step began, or may have. */
export function hasMoved(violation: Violation, history: History): boolean {
  const { since } = sinceLastStep(violation, history);
  const span = { since: since - MOVE_SEEN_MS, at: violation.at + MOVE_SEEN_MS };
  const holders = holdersDuring(history, violation.client?.vip ?? '', span);
  // A restart takes the VIP from its holder even if no other member gets it. The reset then comes
  // with the client's next retransmission, which can be seconds later.
  const { step, hosts = [] } = periodAt(history, violation.at) ?? {};
  const isRestarted = restarts.includes(step?.kind) && hosts.some((host) => holders.has(host));
  return span.at > history.now || holders.size > 1 || isRestarted;
}

export function grantMs(history: History): number {
  return GRANT_MS[currentState(history).timing ?? 'steady'];
}

export function firstGrantMs(history: History): number {
  return grantMs(history) + TAKEOVER_MS;
}
