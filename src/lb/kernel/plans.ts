/**
 * Derives kernel forwarding plans from the worker's health reports. A backend that a restarted
 * worker has not probed yet keeps its previous state, so a missing verdict moves no traffic. Pure.
 */
import { sameData } from '../../base/same-data.ts';
import { enforcedSources } from '../allowed-sources.ts';
import type { DesiredBackend, DesiredFrontend, ForwardBackend, ForwardPlan } from '../ports.ts';
import type { BackendReport, FrontendReport } from '../worker/protocol.ts';

/** @param index the backend's position in the spec, which is usually its position in the report */
export function reportOf(
  report: FrontendReport | undefined,
  { name, address, port }: DesiredBackend,
  index: number,
): BackendReport | undefined {
  const isServer = (each: BackendReport | undefined): boolean =>
    each?.port === port && each.address === address;
  const matches = (each: BackendReport | undefined): boolean =>
    isServer(each) && each?.name === name;
  if (matches(report?.backends[index])) return report?.backends[index];
  // A server that has just been renamed has its former name until the next report.
  return report?.backends.find(matches) ?? report?.backends.find(isServer);
}

type Inputs = readonly [FrontendReport['backends'] | undefined, ForwardPlan | undefined];

const lastPlans = new WeakMap<DesiredFrontend, readonly [...Inputs, ForwardPlan]>();

/** Returns the same object while the plan is unchanged, so that later comparisons are free. */
export function planOf(
  frontend: DesiredFrontend,
  report: FrontendReport | undefined,
  before: ForwardPlan | undefined,
): ForwardPlan {
  const [lastHealth, lastBefore, last] = lastPlans.get(frontend) ?? [];
  const isCurrent = lastHealth === report?.backends && (before === lastBefore || before === last);
  const next = (isCurrent && last) || computePlan(frontend, report, before);
  const plan = before !== undefined && sameData(next, before) ? before : next;
  lastPlans.set(frontend, [report?.backends, before, plan]);
  return plan;
}

function computePlan(
  frontend: DesiredFrontend,
  report: FrontendReport | undefined,
  before: ForwardPlan | undefined,
): ForwardPlan {
  const backends = frontend.backends.flatMap((desired, index): ForwardBackend[] => {
    const sameEndpoint = (each: { readonly address: string; readonly port: number }): boolean =>
      each.address === desired.address && each.port === desired.port;
    const seen = reportOf(report, desired, index);
    const wasUsable = (): boolean => before?.backends.some(sameEndpoint) === true;
    const isAnswering = seen?.state === 'up' || seen?.state === 'degraded';
    const isServing = seen?.lastResort === true || (isAnswering && seen.bypassed !== true);
    const isUsable = seen?.judged === true ? isServing : wasUsable() && seen?.state !== 'draining';
    if (!isUsable || seen?.standby === true) return [];
    const { weight, mode } = desired;
    return [{ name: desired.name, address: desired.address, port: desired.port, weight, mode }];
  });
  return planWith(frontend, backends);
}

/** The plan of a frontend without health results. */
export function planOfAll(frontend: DesiredFrontend): ForwardPlan {
  const backends = frontend.backends.flatMap(({ draining, ...backend }) =>
    draining ? [] : [backend],
  );
  return planWith(frontend, backends);
}

function planWith(frontend: DesiredFrontend, backends: readonly ForwardBackend[]): ForwardPlan {
  const { name, address, port, protocol, scheduler } = frontend;
  const servers = serversOf(frontend);
  return {
    name,
    address,
    port,
    protocol,
    scheduler,
    backends,
    servers,
    ...enforcedSources(frontend),
  };
}

function serversOf({ backends }: DesiredFrontend): NonNullable<ForwardPlan['servers']> {
  return backends.map(({ name, address, port }) => ({ name, address, port }));
}
