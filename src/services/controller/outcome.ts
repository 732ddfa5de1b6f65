/** What the allocator has decided for one Service, and what to tell its owner. Pure. */

import { nowhere } from '../../base/interface-selector.ts';
import type { IpFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { EgressReason } from '../../cluster/service-probes.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { type Allocation, selectionProblem } from '../../cluster/state/services.ts';
import type { DhcpProblem } from './dhcp-pools.ts';
import type { Condition } from './ingress.ts';
import { interfaceProblem } from './interface-choice.ts';
import type { Service } from './service.ts';
import { nonMember } from './topology.ts';

export interface Problem {
  readonly reason:
    | 'InvalidRequest'
    | 'AddressNotAllowed'
    | 'AddressConflict'
    | 'AddressInUse'
    | 'AddressNotReleased'
    | 'AddressReserved'
    | 'AddressUnverified'
    | 'ControlPlaneVip'
    | 'NoPool'
    | 'NamespaceUnknown'
    | 'NoSelectedNode'
    | 'OtherLoadBalancer'
    | 'PoolExhausted'
    | 'PoolChanged'
    | 'PoolDeleted'
    | 'InterfaceNotInPool'
    | 'SpreadNotApplied'
    | 'ExternalIPNotAssigned'
    | EgressReason
    | DhcpProblem['reason']
    | 'UpnpFailed'
    | 'StaleFinalizer'
    | 'NoLocalEndpoint';
  readonly message: string;
}

export interface Outcome {
  readonly service: Service;
  readonly addresses: readonly string[];
  readonly problem: Problem | null;
  /** `problem` keeps the Service from getting what it requests, and is not just a warning. */
  readonly isUnmet?: boolean;
  /**
   * Whether the Service's pool has `interface: none`. Holdfast then does not announce the address,
   * although another tool may.
   */
  readonly isParked?: boolean;
  /**
   * Why the Service did not get the first unallocated address, such as a device that uses it. Set
   * only in the run of the allocator that gives the Service its address.
   */
  readonly skipped?: string;
  /** The conditions that the status should have. If absent, they are left unchanged. */
  readonly conditions?: readonly Condition[];
}

/** A Service's state during one run of the allocator. */
export interface Claim {
  readonly service: Service;
  held: Map<IpFamily | null, string>;
  problem: Problem | null;
  skipped?: string;
}

const noLocalEndpoint: Problem = {
  reason: 'NoLocalEndpoint',
  message: 'externalTrafficPolicy is Local, but no Holdfast member has a ready endpoint',
};

export function outcomeOf(
  { service, held, problem, skipped }: Claim,
  allocations: ReadonlyMap<string, Allocation>,
  pools: ReadonlyMap<string, PoolSpec>,
): Outcome {
  const addresses = service.families.flatMap((family) => held.get(family) ?? []);
  const isUnserved = addresses.some((each) =>
    allocations.get(each)?.localMembers?.includes(nonMember),
  );
  const [message] = addresses.flatMap((each) => selectionProblem(allocations.get(each)) ?? []);
  const unselected: Problem | null = message ? { reason: 'NoSelectedNode', message } : null;
  const unheld = isUnserved ? noLocalEndpoint : unselected;
  const own = addresses.flatMap((it) => pools.get(allocations.get(it)?.pool ?? '') ?? []);
  const isParked = own.some((pool) => pool.interface === nowhere);
  const [orphaned = null] = addresses.flatMap((address) => {
    const vip = allocations.get(address);
    const pool = pools.get(vip?.pool ?? '');
    const isRetained = pool?.deleted || vip?.retainedFor?.includes(service.key);
    return pool && isRetained ? retainedProblem(pool, address) : [];
  });
  const [unused = null] = addresses.flatMap((address): Problem[] => {
    const vip = allocations.get(address);
    const why = interfaceProblem(service, vip, pools.get(vip?.pool ?? ''));
    return why === null ? [] : [{ reason: 'InterfaceNotInPool', message: why }];
  });
  return {
    service,
    addresses,
    problem:
      problem ??
      (isParked ? null : (unheld ?? unused)) ??
      orphaned ??
      (isParked ? null : spreadProblem(service, own)),
    // A Service with too many ports has its address, and a finding of its own.
    ...(problem !== null && !service.excessPorts && { isUnmet: true }),
    ...(isParked && { isParked }),
    ...(skipped !== undefined && problem === null && { skipped }),
  };
}

/** Adds an outcome for each Service whose status must be cleared. */
export function withCleanups(
  outcomes: readonly Outcome[],
  services: readonly Service[],
): readonly Outcome[] {
  const cleanups = services
    .filter((it) => it.needsCleanup && !outcomes.some(({ service }) => service === it))
    .map((service) => ({ service, addresses: [], problem: null }));
  return [...outcomes, ...cleanups];
}

/**
 * Describes the problem of a Service that wants an address which a deleted Service still has. A
 * deleted Service stays for as long as it has a finalizer. If the load balancer that added the
 * finalizer has been uninstalled, nothing removes it.
 */
export function keptByFinalizer(address: string, claimant: Service, deleted: Service): Problem {
  const { namespace, name, keptBy = [] } = deleted;
  // The Event is readable in the namespace of the Service that wants the address, so it must not
  // name a Service of another namespace.
  const isNear = namespace === claimant.namespace;
  const which = isNear ? `the deleted Service ${name}` : 'a deleted Service in another namespace';
  const edit = isNear ? `kubectl edit service -n ${namespace} ${name}` : 'kubectl edit service';
  const message =
    `${address} still belongs to ${which}, which the finalizer ${abridged(keptBy)} keeps; ` +
    `if its controller is gone, remove the finalizer with \`${edit}\``;
  return { reason: 'AddressNotReleased', message };
}

/**
 * Returns why the Service's annotation `holdfast/spread` has no effect, or null. Only the
 * annotation can cause this warning. The pool's setting `spread` never does, because it is just a
 * default for those Services that can be spread.
 */
function spreadProblem(
  { spread, localPods }: Service,
  [pool]: readonly PoolSpec[],
): Problem | null {
  if (spread !== true || pool === undefined) return null;
  const ignored = (why: string): Problem => ({
    reason: 'SpreadNotApplied',
    message: `holdfast/spread has no effect, because ${why}`,
  });
  if (localPods === null) return ignored('externalTrafficPolicy is Cluster; set it to Local');
  if (pool.announce !== undefined) return ignored(`pool ${pool.name} is routed; use its \`ecmp\``);
  return pool.interfaces === undefined ? null : ignored(`pool ${pool.name} has several interfaces`);
}

function retainedProblem({ name, deleted }: PoolSpec, address: string): Problem {
  const cause = deleted
    ? `the AddressPool ${name} was deleted`
    : `the pool ${name} no longer offers ${address} to this Service`;
  const message =
    `${cause}; this Service keeps its address until it requests another, or until an operator ` +
    `runs \`holdfast pool release ${address}\``;
  return { reason: deleted ? 'PoolDeleted' : 'PoolChanged', message };
}

/** The Event is readable in another namespace, so it does not name the deleted Service. */
export function reservedProblem(address: string, endWallMs: number): Problem {
  const end = new Date(endWallMs).toISOString().replace(/\.\d+/, '');
  const message =
    `${address} is reserved until ${end} for a deleted Service of another namespace; ` +
    `to end the wait, run \`holdfast pool release ${address}\``;
  return { reason: 'AddressReserved', message };
}
