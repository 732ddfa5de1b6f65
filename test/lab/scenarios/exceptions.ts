/**
 * Where a rule does not hold, each with the documented limit that says so. Pure. A fault that the
 * manual does not admit belongs in no row.
 */
import { currentState, type History, periodsDuring, statesDuring, within } from './history.ts';
import type { Violation } from './rules.ts';
import type { ServicePlan, State, Step } from './scenario.ts';

export interface Exception {
  readonly name: string;
  readonly rules: readonly Violation['rule'][];
  readonly limit: string;
  readonly applies: (violation: Violation, history: History) => boolean;
}

/** A connection may be younger than the latest samples. */
const SAMPLE_AGE_MS = 2_000;
/** One grant with the lab's timing, and two seconds. */
const FIRST_GRANT_MS = 9_500;

const movingSteps: readonly (Step['kind'] | undefined)[] = [
  'drain',
  'restart-agent',
  'restart-agents',
  'promote',
  'rebalance',
  'scale',
  'set-policy',
];

export const exceptions: readonly Exception[] = [
  {
    name: 'A Service without a ready endpoint does not change the verdict',
    rules: [1],
    limit: 'docs/reference/limits.md#scope',
    applies: whenService(({ pods }, { deadPods }) => pods.every((it) => deadPods.includes(it))),
  },
  {
    name: 'With `br_netfilter`, a bridged holder cannot forward to the pods of other nodes',
    rules: [1, 4],
    limit: 'docs/reference/limits.md#known-issues',
    // With a single pod, the probe moves the VIP to its node, unless it is off.
    applies: (violation, history) =>
      currentState(history).network === 'bridged-nics' &&
      (violation.client?.place === 'link' || violation.client?.place === 'router') &&
      whenService(
        ({ policy, pods }, { probe }) => policy === 'Cluster' && (pods.length > 1 || !probe),
      )(violation, history),
  },
  {
    name: 'A member that is cut off reports its own view',
    rules: [2],
    limit: 'docs/reference/limits.md#scope',
    applies: (violation, history) =>
      periodsDuring(history, violation).some(
        ({ step, hosts }) => step?.kind === 'cable' && hosts.includes(violation.member ?? ''),
      ),
  },
  {
    name: 'An agent that was killed while it spread a VIP does not see adopted VIPs at first',
    rules: [2],
    limit: 'docs/reference/limits.md#known-issues',
    applies: (violation, history) =>
      whenService(({ policy }) => policy === 'spread')(violation, history) &&
      periodsDuring(history, { ...violation, since: violation.since - FIRST_GRANT_MS }).some(
        ({ step, hosts }) => step?.kind === 'lost-quorum' && hosts.includes(violation.member ?? ''),
      ),
  },
  {
    name: 'For one grant after a lost quorum, the VIPs of such an agent count as held',
    rules: [1],
    limit: 'docs/reference/limits.md#known-issues',
    applies: ({ client, member, at }, history) => {
      if (client?.service == null) return false;
      const sample = history.samples.findLast((each) => each.member === member && each.at <= at);
      const holder = sample?.holders[client.vip] ?? '';
      return (
        currentState(history).services.some(({ policy }) => policy === 'spread') &&
        periodsDuring(history, { since: at - FIRST_GRANT_MS, at }).some(
          ({ step, hosts }) => step?.kind === 'lost-quorum' && hosts.includes(holder),
        )
      );
    },
  },
  {
    name: 'A Service needs an undrained member on a Node, with `Local` on one of its pods',
    rules: [3, 4],
    limit: 'docs/guides/service-failover.md#which-member-holds-a-vip',
    applies: whenService(hasNoCandidate),
  },
  {
    name: 'Only `relay` preserves connections to the control-plane VIP',
    rules: [3],
    limit: 'docs/reference/limits.md#scope',
    applies: ({ client, since, at }, { samples }) =>
      client?.service === null &&
      within(samples, { since: since - SAMPLE_AGE_MS, at }).some(
        ({ dataPath }) => dataPath !== null && dataPath !== 'relay',
      ),
  },
  {
    name: 'Behind an anti-spoofing filter, a move that an operation requires resets connections',
    rules: [3],
    limit: 'docs/reference/requirements.md#network',
    applies: ({ client, at, error }, history) =>
      currentState(history).network === 'anti-spoofing' &&
      client?.service !== null &&
      error === 'ECONNRESET' &&
      movingSteps.includes(history.periods.findLast(({ from }) => from <= at)?.step?.kind),
  },
  {
    name: 'Switching `spread` on or off can reset connections',
    rules: [3],
    limit: 'docs/guides/spread.md#turn-it-on',
    applies: (violation, history) =>
      whenService(({ policy }) => policy === 'spread')(violation, history) &&
      whenService(({ policy }) => policy !== 'spread')(violation, history),
  },
];

export function hasNoCandidate({ policy, pods }: ServicePlan, { hosts, drained }: State): boolean {
  return !hosts.some(
    ({ name, role, isNode }) =>
      role !== null &&
      isNode &&
      !drained.includes(name) &&
      (policy === 'Cluster' || pods.includes(name)),
  );
}

/** Applies if `holds` is true at some time for the client's Service, or for a verdict, for any. */
function whenService(holds: (service: ServicePlan, state: State) => boolean): Exception['applies'] {
  return (violation, history) =>
    statesDuring(history, violation).some((state) =>
      state.services
        .filter(({ name }) => violation.client === undefined || violation.client.service === name)
        .some((service) => holds(service, state)),
    );
}
