/** Which members, backends and pods the active faults have left able to serve a client. Pure. */
import { type History, type Period, periodsDuring, type Span, stateAt } from './history.ts';
import { type Client, type Fault, isFault, type ServicePlan, type State } from './scenario.ts';

/** `forwarding` is what a node needs to pass an outside client of a Service on to a pod. */
export type Part = 'agent' | 'backend' | 'forwarding' | 'pod';

const everything: readonly Part[] = ['agent', 'backend', 'forwarding', 'pod'];

/** The parts of its hosts that each fault breaks. */
export const damage: Readonly<Record<Fault['kind'], readonly Part[]>> = {
  power: everything,
  cable: everything,
  shutdown: everything,
  'quick-reboot': everything,
  'hung-host': everything,
  'switched-off': everything,
  'hung-agent': ['agent'],
  'stopped-agent': ['agent'],
  'allowed-stop': ['agent'],
  'lost-quorum': ['agent'],
  'full-disk': ['agent'],
  'read-only-disk': ['agent'],
  'unready-backend': ['backend'],
  'hung-backend': ['backend'],
  'dead-backend': ['backend'],
  'dead-pod': ['pod'],
  'deleted-node': ['forwarding', 'pod'],
  'recreated-link': ['forwarding'],
  'no-forwarding': ['forwarding'],
};

export interface FaultPeriod extends Period {
  readonly step: Fault;
}

export function faultsDuring(history: History, span: Span): FaultPeriod[] {
  return periodsDuring(history, span).filter(
    (it): it is FaultPeriod => it.step !== null && isFault(it.step) && it.refusal === undefined,
  );
}

export function isBroken(part: Part, host: string, faults: readonly FaultPeriod[]): boolean {
  return faults.some(({ step, hosts }) => hosts.includes(host) && damage[step.kind].includes(part));
}

function votersOf({ hosts }: State): string[] {
  return hosts.filter(({ role }) => role === 'voter').map(({ name }) => name);
}

export function hasQuorum(state: State, faults: readonly FaultPeriod[]): boolean {
  const voters = votersOf(state);
  return voters.filter((it) => !isBroken('agent', it, faults)).length > voters.length / 2;
}

/** The members that may hold the Service's VIPs, if nothing is wrong with them. */
export function candidatesOf({ policy, pods }: ServicePlan, { hosts, drained }: State): string[] {
  return hosts
    .filter(({ name, role, isNode }) => role !== null && isNode && !drained.includes(name))
    .map(({ name }) => name)
    .filter((name) => policy === 'Cluster' || pods.includes(name));
}

/** The candidates, or if all of those are drained, the drained ones, which then keep serving. */
export function possibleHoldersOf(service: ServicePlan, state: State): string[] {
  const candidates = candidatesOf(service, state);
  return candidates.length > 0 ? candidates : candidatesOf(service, { ...state, drained: [] });
}

/** Whether a sound member could hold the Service's VIPs, and would find a sound pod. */
export function hasSoundCandidate(
  service: ServicePlan,
  state: State,
  faults: readonly FaultPeriod[],
): boolean {
  const pods = service.pods.filter((it) => !isBroken('pod', it, faults));
  const isSound = (host: string): boolean =>
    !isBroken('agent', host, faults) && !isBroken('forwarding', host, faults);
  return pods.length > 0 && candidatesOf({ ...service, pods }, state).some(isSound);
}

/** Whether a sound member may hold the client's VIP then, and a sound backend or pod is there. */
export function canBeServed(client: Client, history: History, at: number): boolean {
  const state = stateAt(history, at);
  const faults = faultsDuring(history, { since: at, at });
  const service = state.services.find(({ name }) => name === client.service);
  if (service !== undefined) {
    const mayMove = hasQuorum(state, faults) || mayBeAdopted(service, history, at);
    // A drain changes nothing for a VIP that only one member can hold.
    const undrained = { ...state, drained: [] };
    const isSole = candidatesOf(service, undrained).length === 1;
    return mayMove && hasSoundCandidate(service, isSole ? undrained : state, faults);
  }
  const voters = votersOf(state);
  return (
    hasQuorum(state, faults) &&
    voters.some((it) => !isBroken('agent', it, faults) && !state.drained.includes(it)) &&
    voters.some((it) => !isBroken('backend', it, faults))
  );
}

/**
 * Without a quorum, a member may take only a VIP of a `keep` pool that has fallen silent, and it
 * goes by the last state that it knows. So no other member may hold a VIP whose holder still
 * answers but has lost its pod or its forwarding, or whose Service has changed meanwhile.
 */
function mayBeAdopted(service: ServicePlan, history: History, at: number): boolean {
  const faults = faultsDuring(history, { since: at, at });
  const before = stateAt(history, Math.min(...faults.map(({ from }) => from)));
  const hasUselessHolder = candidatesOf(service, before).some(
    (host) =>
      !isBroken('agent', host, faults) &&
      (isBroken('pod', host, faults) || isBroken('forwarding', host, faults)),
  );
  return before.onQuorumLoss === 'keep' && before.services.includes(service) && !hasUselessHolder;
}
