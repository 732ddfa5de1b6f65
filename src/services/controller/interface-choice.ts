/** A Service's choice of one interface among those of its pool. Pure. */
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { Service } from './service.ts';

function offers(pool: PoolSpec | undefined, name: string): boolean {
  return pool?.interface === name || pool?.interfaces?.includes(name) === true;
}

/** The pools that have the interface that the Service asks for, or all pools if none has it. */
export function preferringInterface({ interface: name }: Service, pools: PoolSpec[]): PoolSpec[] {
  const offering = name === undefined ? [] : pools.filter((pool) => offers(pool, name));
  return offering.length > 0 ? offering : pools;
}

/**
 * Returns the interface to record in an allocation, if all Services that share the address ask for
 * the same one.
 */
export function chosenInterface(
  users: readonly Service[],
  pool: PoolSpec | undefined,
): Pick<Allocation, 'interface'> {
  const name = users[0]?.interface;
  if (name === undefined || !pool?.interfaces?.includes(name)) return {};
  return users.every((user) => user.interface === name) ? { interface: name } : {};
}

/**
 * Returns why the interface that the Service asks for has no effect, or null. A routed pool gets no
 * such warning, because the interface does not matter there.
 */
export function interfaceProblem(
  { interface: name }: Service,
  vip: Allocation | undefined,
  pool: PoolSpec | undefined,
): string | null {
  if (name === undefined || pool === undefined || pool.announce !== undefined) return null;
  if ((vip?.interface ?? pool.interface) === name) return null;
  const why = offers(pool, name)
    ? 'give all Services that share the address the same annotation'
    : `the pool ${pool.name} does not list it; add it there, or use another pool`;
  return `the request for the interface "${name}" has no effect: ${why}`;
}
