/** Loads the hooks only on a host that has some, and subscribes them to its VIPs. */
import type { ClusterMember } from '../cluster-member.ts';
import type { Hooks, HooksDeps } from './hooks.ts';

export async function loadHooks(deps: HooksDeps, member: ClusterMember): Promise<Hooks | null> {
  const { acquire, release } = deps.config.hooks ?? {};
  if (acquire === undefined && release === undefined) return null;
  const hooks = new (await import('./hooks.ts')).Hooks(deps);
  member.vips.vip.onChange((transition) => hooks.note('control-plane', transition));
  member.serviceVips.onChange((transition) => hooks.note('service', transition));
  return hooks;
}
