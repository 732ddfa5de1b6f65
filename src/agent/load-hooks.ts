/**
 * Loads the code for hooks, the operator's commands that run when this host acquires or releases a
 * VIP. A host that has no hooks configured does not load it.
 */
import type { ClusterView } from '../cluster/view.ts';
import type { Hooks, HooksDeps } from '../hooks/hooks.ts';
import type { ClusterMember } from './cluster-member.ts';

export async function loadHooks(deps: HooksDeps, member: ClusterMember): Promise<Hooks | null> {
  const { acquire, release } = deps.config.hooks ?? {};
  if (acquire === undefined && release === undefined) return null;
  const hooks = new (await import('../hooks/hooks.ts')).Hooks(deps);
  member.vips.vip.onChange((transition) => hooks.note('control-plane', transition));
  followServiceVips(hooks, member);
  return hooks;
}

function followServiceVips(hooks: Hooks, { node, serviceVips }: ClusterMember): void {
  const note = (address: string, epoch: number | null): void =>
    hooks.note('service', { address, held: epoch !== null, epoch });
  serviceVips.onChange(({ address, held }) =>
    note(address, held ? epochOf(node.view(), address) : null),
  );
  // Hooks are told a VIP's *epoch*, a number that identifies its assignment (see `epochOf`).
  // Changes of the state are watched, because the epoch can change while the VIP stays on this
  // host. For example, its pool enters or leaves ECMP mode, or the leader assigns a VIP that this
  // host had adopted without a quorum.
  let { state } = node.view();
  node.onView((view) => {
    if (view.state === state) return;
    state = view.state;
    for (const address of serviceVips.held()) note(address, epochOf(view, address));
  });
}

/**
 * The *epoch* that hooks are given for a Service VIP: the Raft log index at which the VIP was
 * assigned to this host. Null unless this host is the only one that may hold the VIP.
 */
export function epochOf(
  { state, selfId }: Pick<ClusterView, 'state' | 'selfId'>,
  address: string,
): number | null {
  const assignment = state.services?.assignments.get(address);
  const pool = state.services?.allocations.get(address)?.pool;
  const isEcmp = state.spec.pools?.some(({ name, ecmp }) => name === pool && ecmp) === true;
  return assignment?.owner === selfId && !assignment.revoked && !isEcmp ? assignment.index : null;
}
