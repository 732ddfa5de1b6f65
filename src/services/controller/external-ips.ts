/** Opens the ports that Services add to a VIP by `spec.externalIPs`. Pure. */
import { poolContains } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation, ServiceUse } from '../../cluster/state/services.ts';
import type { Outcome, Problem } from './outcome.ts';
import { type NamespaceLabels, poolAccess } from './pool-choice.ts';
import { byAge, MAX_PORTS_PER_ADDRESS, type Service } from './service.ts';
import { consentProblem, portName } from './sharing.ts';

/**
 * Limits on the ports that Services open through `spec.externalIPs`. Such ports use up no address
 * from a pool, so the size of the pools does not bound their number.
 */
const MAX_EXTERNAL_PORTS = 4_096;
const MAX_EXTERNAL_PORTS_PER_NAMESPACE = 1_024;
/**
 * An allocation lists a Service's `externalIPs` ports under the Service's UID with this suffix. If
 * they were listed under the plain UID, the allocator would conclude that the address is allocated
 * to that Service.
 */
const uidSuffix = '/externalIPs';

export function isExternalUse({ uid }: ServiceUse): boolean {
  return uid.endsWith(uidSuffix);
}

export interface ExternalPorts {
  readonly allocations: ReadonlyMap<string, Allocation>;
  readonly warnings: ReadonlyMap<Service, Problem>;
}

export function withExternalPorts(
  owned: ReadonlyMap<string, Allocation>,
  services: readonly Service[],
  pools: readonly PoolSpec[],
  namespaces: NamespaceLabels | undefined,
): ExternalPorts {
  const warnings = new Map<Service, Problem>();
  const users = services.filter(({ externalIps }) => externalIps !== undefined);
  if (users.length === 0) return { allocations: owned, warnings };
  const allocations = new Map(owned);
  const byUid = new Map(services.map((service) => [service.uid, service]));
  const byNamespace = new Map<string, number>();
  let total = 0;

  /** Returns why not all ports were opened, or null. */
  const open = (service: Service, allocation: Allocation): string | null => {
    const owners = allocation.services.flatMap(({ uid }) => byUid.get(uid) ?? []);
    const isOwn = owners.some(({ namespace }) => namespace === service.namespace);
    if (!isOwn && consentProblem(service, owners) !== null) {
      return 'it belongs to another namespace; give both Services the same holdfast/sharing-key';
    }
    const pool = pools.find(({ name }) => name === allocation.pool);
    if (pool === undefined || poolAccess(service, pool, namespaces) === 'denied') {
      return `this Service may not use the pool ${allocation.pool}`;
    }
    const used = new Set(allocation.services.flatMap(({ ports }) => ports.map(portName)));
    const wanted = service.ports.filter((port) => !used.has(portName(port)));
    const spent = byNamespace.get(service.namespace) ?? 0;
    const left = Math.min(
      MAX_PORTS_PER_ADDRESS - used.size,
      MAX_EXTERNAL_PORTS_PER_NAMESPACE - spent,
      MAX_EXTERNAL_PORTS - total,
    );
    const ports = wanted.slice(0, left);
    if (ports.length > 0) {
      const use = { key: service.key, uid: service.uid + uidSuffix, ports };
      allocations.set(allocation.address, {
        ...allocation,
        services: [...allocation.services, use],
      });
      byNamespace.set(service.namespace, spent + ports.length);
      total += ports.length;
    }
    return ports.length < wanted.length ? 'the limit of ports has been reached' : null;
  };

  for (const service of users.sort(byAge)) {
    for (const address of service.externalIps ?? []) {
      const allocation = allocations.get(address);
      if (allocation?.services.some(({ uid }) => uid === service.uid)) continue;
      if (allocation === undefined && !pools.some((it) => poolContains(it, address))) continue;
      const why = allocation ? open(service, allocation) : 'no Service has been assigned it';
      if ((why === null && !service.isManaged) || warnings.has(service)) continue;
      const message =
        `spec.externalIPs names the pool address ${address}, ` +
        (why === null ? 'which belongs to another Service' : `which is not served: ${why}`) +
        (service.isManaged ? '; to request an address, use the annotation holdfast/addresses' : '');
      warnings.set(service, { reason: 'ExternalIPNotAssigned', message });
    }
  }
  return { allocations, warnings };
}

/**
 * Adds the warnings to the outcomes. A Service that Holdfast does not manage has no outcome, and
 * gets one here only so that its warning becomes an Event.
 */
export function withWarnings(
  outcomes: readonly Outcome[],
  warnings: ExternalPorts['warnings'],
): readonly Outcome[] {
  if (warnings.size === 0) return outcomes;
  return [
    ...outcomes.map((it) => ({ ...it, problem: it.problem ?? warnings.get(it.service) ?? null })),
    ...[...warnings].flatMap(([service, problem]) =>
      service.isManaged ? [] : [{ service, addresses: [], problem }],
    ),
  ];
}
