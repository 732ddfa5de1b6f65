/**
 * Services that share a control-plane VIP. They are not recorded among the allocations of Service
 * VIPs, because the leader would then assign the address to a member and issue a grant for it. Only
 * the lease may decide who holds this address.
 */
import type { Spec } from '../spec/spec.ts';
import { findVip } from '../spec/vip-index.ts';
import type { Allocation, ServiceState } from './services.ts';

/**
 * Shown in place of a pool's name for a Service on a control-plane VIP. It is not a valid pool
 * name.
 */
export const controlPlanePool = '(control plane)';

interface State {
  readonly spec: Spec;
  readonly services?: ServiceState | undefined;
}

export function hasVipServices({ vips }: Spec): boolean {
  return vips.some(({ services }) => services !== undefined);
}

/**
 * The control-plane VIPs that Services use. The controller records them, but its record may lag
 * behind the spec, so a VIP counts only if the spec still lists Services for it.
 */
export function vipsWithServices({ spec, services }: State): readonly Allocation[] {
  const { vips = [] } = services?.findings?.vipServices ?? {};
  return vips.filter(({ address }) => findVip(spec.vips, address)?.services !== undefined);
}

/** The Services at an address of a pool or at a control-plane VIP. */
export function allocationAt(state: State, address: string): Allocation | undefined {
  return (
    state.services?.allocations.get(address) ??
    vipsWithServices(state).find((vip) => vip.address === address)
  );
}

/** Describes a frontend whose port a Service on the same VIP has; null if there is none. */
export function frontendCollision(state: State): string | null {
  for (const { address, services } of vipsWithServices(state)) {
    const named = findVip(state.spec.vips, address)?.services;
    for (const { name, vip, port, protocol } of state.spec.frontends) {
      if (vip !== address) continue;
      const user = services.find(
        ({ key, ports }) =>
          named?.includes(key) && ports.some((it) => it.port === port && it.protocol === protocol),
      );
      if (user === undefined) continue;
      const both = `the frontend ${name} and the Service ${user.key}`;
      return `${both} would both use ${port}/${protocol} of ${vip}`;
    }
  }
  return null;
}
