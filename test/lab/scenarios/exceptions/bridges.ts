/** Exceptions for hosts whose NICs are in bridges, where `br_netfilter` drops packets. Pure. */
import {
  alarmOf,
  currentState,
  type History,
  holdersDuring,
  type Period,
  periodsDuring,
} from '../history.ts';
import type { Violation } from '../rules.ts';
import { isOutside, type ServicePlan, type State, type Step, vipsOf } from '../scenario.ts';
import { candidatesOf, faultsDuring, isBroken } from '../soundness.ts';
import {
  type Exception,
  failsOnlyShare,
  isProbed,
  lastHoldersOf,
  plansOf,
  SAMPLE_AGE_MS,
} from './context.ts';

/** The probe has compared all members by then. */
const PROBED_MS = 30_000;
const silencingSteps: readonly (Step['kind'] | undefined)[] = [
  'hung-host',
  'hung-agent',
  'cable',
  'power',
];

export const bridges: readonly Exception[] = [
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
    name: 'The finding about a bridged holder disappears while that holder is silent',
    rules: [1],
    limit: 'docs/design/connections.md#a-status-that-is-briefly-wrong',
    applies: (violation, history) => {
      const holders = holdersDuring(history, violation.client?.vip ?? '', violation);
      const isSilentHolder = ({ step, hosts }: Period): boolean =>
        silencingSteps.includes(step?.kind) && hosts.some((it) => holders.has(it));
      return (
        currentState(history).network === 'bridged-nics' &&
        violation.sample?.verdict !== 'healthy' &&
        isDroppedByBridge(violation, history) &&
        faultsDuring(history, violation).some(isSilentHolder)
      );
    },
  },
  {
    // MetalLB's clients lose such a connection too. It also ignores where a `Cluster` Service's
    // pods run, so on a holder without the pod they get no reset, and no new connection either.
    name: 'A lost connection hangs if it is passed on to a bridged former holder without a pod',
    rules: [12],
    limit:
      'docs/reference/known-issues.md#some-connections-to-a-cluster-service-time-out-on-bridged-nics',
    applies: (violation, history) =>
      currentState(history).network === 'bridged-nics' && isLostBehindBridge(violation, history),
  },
];

/** Whether the connection's pod has failed, and a host without a pod has held the VIP. */
function isLostBehindBridge(violation: Violation, history: History): boolean {
  const { client, server, at } = violation;
  if (client === undefined || !isOutside(client)) return false;
  const fault = faultsDuring(history, violation).find((it) => isBroken('pod', server ?? '', [it]));
  if (fault === undefined) return false;
  const holders = [...holdersDuring(history, client.vip, { since: fault.from, at })];
  return plansOf(violation, history).some(
    ([{ policy, pods }]) => policy === 'Cluster' && holders.some((it) => !pods.includes(it)),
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
  // Rule 1 asks for the cause of ten seconds of failures, which a failover may have interrupted.
  const holders = [
    ...(rule === 1 ? holdersDuring(history, client.vip, span) : lastHoldersOf(violation, history)),
  ];
  const isExplained = (holder: string, service: ServicePlan, state: State): boolean => {
    const { pods } = service;
    if (pods.includes(holder) && !state.deadPods.includes(holder))
      return pods.length > 1 && failsOnlyShare(violation, history, 1 - 1 / pods.length);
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
