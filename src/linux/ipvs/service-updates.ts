/** Brings one IPVS service in line with its plan, which lists the backends for a VIP and port. */
import type { ForwardBackend, ForwardPlan, Scheduler } from '../../lb/ports.ts';
import { Errno, unless } from '../libc.ts';
import type { IpvsDest, IpvsDestKey, IpvsDestRow, IpvsService, IpvsServiceKey } from './codec.ts';
import type { VirtualServers } from './virtual-servers.ts';

/**
 * For each scheduler in the spec, the IPVS schedulers to try, best first. When a backend is
 * removed, Maglev hashing (`mh`) reassigns only that backend's clients. Its fallback `sh`, for
 * kernels before 4.18, reassigns nearly all clients.
 */
const schedulers: Readonly<Record<Scheduler, readonly string[]>> = {
  'round-robin': ['rr'],
  weighted: ['wrr'],
  'least-connections': ['wlc'],
  'source-hash': ['mh', 'sh'],
};

export function destOf({ address, port }: IpvsDestKey): string {
  return `${address} ${port}`;
}

/** Adds the plan's backends to the service, and keeps its other destinations. */
export function offer(
  servers: VirtualServers,
  plan: ForwardPlan,
  key: IpvsServiceKey,
  installed: IpvsService | undefined,
): void {
  putService(servers, key, installed, schedulers[plan.scheduler]);
  putDestinations(servers, plan, key);
}

/**
 * Makes the plan's backends the service's only destinations. Removing the other destinations ends
 * their connections.
 */
export function replaceBackends(
  servers: VirtualServers,
  plan: ForwardPlan,
  key: IpvsServiceKey,
): void {
  unless([Errno.EEXIST], () => putService(servers, key, undefined, schedulers[plan.scheduler]));
  const wanted = new Set(plan.backends.map(destOf));
  for (const row of putDestinations(servers, plan, key)) {
    if (!wanted.has(destOf(row))) servers.removeDestination(key, row);
  }
}

/** Returns the destinations that the service had before. */
function putDestinations(
  servers: VirtualServers,
  plan: ForwardPlan,
  key: IpvsServiceKey,
): Iterable<IpvsDestRow> {
  const present = new Map(servers.destinations(key).map((row) => [destOf(row), row]));
  for (const backend of plan.backends) {
    const dest = destinationFor(backend);
    const row = present.get(destOf(dest));
    if (row === undefined) servers.addDestination(key, dest);
    else if (row.weight !== dest.weight || row.method !== dest.method) {
      servers.changeDestination(key, dest);
    }
  }
  return present.values();
}

function putService(
  servers: VirtualServers,
  key: IpvsServiceKey,
  installed: IpvsService | undefined,
  names: readonly string[],
): void {
  if (installed !== undefined && names.includes(installed.scheduler)) return;
  for (const [index, scheduler] of names.entries()) {
    // ENOENT means that this kernel lacks the scheduler, even as a module. That is tolerated as
    // long as there is another scheduler to try.
    const bearable = index < names.length - 1 ? [Errno.ENOENT] : [];
    const isPut = unless(bearable, () => {
      if (installed === undefined) servers.addService({ ...key, scheduler });
      else servers.changeService({ ...key, scheduler });
    });
    if (isPut) return;
  }
}

const destinationFor = ({ address, port, weight, mode }: ForwardBackend): IpvsDest => ({
  address,
  port,
  weight,
  method: mode,
});

/**
 * Removes a destination that has no connections, and otherwise gives it weight 0, so that it gets
 * no new ones. Returns whether it was removed.
 */
export function retire(servers: VirtualServers, service: IpvsService, row: IpvsDestRow): boolean {
  if (row.active + row.inactive === 0) {
    servers.removeDestination(service, row);
    return true;
  }
  if (row.weight !== 0) servers.changeDestination(service, { ...row, weight: 0 });
  return false;
}
