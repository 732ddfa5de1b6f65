/**
 * Derives kernel forwarding plans from the worker's health reports. A backend that a restarted
 * worker has not probed yet keeps its previous state, so a missing verdict moves no traffic. Pure.
 */
import { sameData } from '../../base/same-data.ts';
import { enforcedSources } from '../allowed-sources.ts';
import type {
  AbsentHosts,
  DesiredBackend,
  DesiredFrontend,
  ForwardBackend,
  ForwardPlan,
  RelayMember,
  RelayPlan,
} from '../ports.ts';
import type { BackendReport, FrontendReport } from '../worker/protocol.ts';

/** @param index the backend's position in the spec, which is usually its position in the report */
export function reportOf(
  report: FrontendReport | undefined,
  { name, address, port }: DesiredBackend,
  index: number,
): BackendReport | undefined {
  const matches = (each: BackendReport | undefined): boolean =>
    each?.port === port && each.name === name && each.address === address;
  return matches(report?.backends[index])
    ? report?.backends[index]
    : report?.backends.find(matches);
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
    const isServing =
      (seen?.state === 'up' || seen?.state === 'degraded') && seen.bypassed !== true;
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

export interface RelayView extends Pick<RelayPlan, 'leads' | 'ownFirst'> {
  /** The eligible backends, as on every data path. */
  readonly plan: ForwardPlan;
  readonly report: FrontendReport | undefined;
  readonly home: ReadonlySet<string>;
  readonly absent: AbsentHosts;
  /** Whether a member passed its last relay self-test. */
  readonly reaches: (backend: DesiredBackend) => boolean;
  /** Whether this host's firewall blocks some clients. Other members then take all new ones. */
  readonly isShut: boolean;
  /**
   * Whether a member may have relayed connections. One that has just joined has none, because it
   * does not run the relay's eBPF program yet.
   */
  readonly isFamiliar: (address: string) => boolean;
  /**
   * The hosts that had stopped responding for long enough to count as gone, and whose backend has
   * refused all connections since. They have probably rebooted.
   */
  readonly lost?: ReadonlySet<string>;
}

/**
 * Whether a backend's host has stopped responding to health checks: `silent` at first, and `gone`
 * once its connections are given up. Null if the host responds, even if only with a refusal.
 */
export function silenceIn(
  report: FrontendReport | undefined,
  { name, address }: Pick<DesiredBackend, 'name' | 'address'>,
): 'silent' | 'gone' | null {
  const seen = report?.backends.find((each) => each.name === name && each.address === address);
  if (seen === undefined || seen.refuses === true) return null;
  if (seen.gone) return 'gone';
  return seen.silent === true ? 'silent' : null;
}

/**
 * Returns the relay plan of a frontend, or null if it cannot use the relay. Another member gets new
 * connections even if its backend fails this host's health check, because that member knows best
 * whether it can serve, and passes a connection on if it cannot. It gets none if it is draining,
 * does not respond at all, or has not passed the self-tests of the relay and the link.
 */
export function relayPlanOf(
  { backends, relay }: DesiredFrontend,
  { plan, report, home, absent, reaches, isShut, isFamiliar, lost, ...way }: RelayView,
): ForwardPlan | null {
  if (relay === undefined || 'problem' in relay) return null;
  const members = backends.map(({ draining, ...backend }) => {
    const { address, port } = backend;
    const silence = silenceIn(report, backend);
    const isOwn = home.has(address);
    const hasRelay = isOwn || reaches({ draining, ...backend });
    const serves = plan.backends.some((each) => each.address === address && each.port === port);
    const unproven = relay.unproven?.find((each) => each.address === address);
    const takes = isOwn ? serves : !unproven && silence === null && hasRelay;
    const fresh = takes && !draining && backend.weight > 0;
    // A member that is dead, or to which the network does not pass the packets of established
    // connections, is no longer offered those packets. Its clients then get a reset instead of
    // hanging.
    const isDead =
      silence === 'gone' || absent.dead.has(address) || unproven?.carriesEstablished === false;
    const isBooting = !hasRelay && lost?.has(address) === true;
    const alive = isOwn || (isFamiliar(address) && !isDead && !isBooting);
    const member = { ...backend, fresh, alive };
    // The SYNs of new connections normally skip the members that are marked `isLast` here. Later
    // packets must then not visit those members first either, so they come last in the order.
    const isLast = absent.missed.has(address) || !hasRelay || (silence !== null && !isOwn);
    return isLast ? { ...member, isLast } : member;
  });
  // A member is doubtful if it misses heartbeats, or if it is this host and its firewall blocks
  // some clients. Doubtful members get new connections only if no other member can take them.
  const isDoubtful = ({ address }: RelayMember): boolean =>
    absent.missed.has(address) || (isShut && home.has(address));
  const present = members.map((each) => ({ ...each, fresh: each.fresh && !isDoubtful(each) }));
  const isAnyFresh = present.some(({ fresh }) => fresh);
  const { link, macs } = relay;
  return { ...plan, relay: { ...way, link, macs, members: isAnyFresh ? present : members } };
}
