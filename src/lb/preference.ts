/**
 * Implements `prefer: local`: the backend on this host gets every new connection while it is
 * eligible, which preserves client addresses on kernel paths. Otherwise the scheduler uses the
 * other backends. Pure, and shared by the worker's proxies and the agent's kernel paths.
 */
import type { DesiredFrontend, ForwardPlan } from './ports.ts';

/** This host's addresses, excluding VIPs. */
export type HomeAddresses = ReadonlySet<string>;

/** The names of the preferred backends; empty without a preference. */
export function preferredBackends(
  { prefer, backends }: Pick<DesiredFrontend, 'prefer' | 'backends'>,
  home: HomeAddresses,
): readonly string[] {
  if (prefer !== 'local') return [];
  return backends.filter(({ address }) => home.has(address)).map(({ name }) => name);
}

/** The preferred backends among the eligible ones, or all eligible ones if none is preferred. */
export function firstChoice<T extends { readonly name: string }>(
  choosable: readonly T[],
  preferred: readonly string[],
): readonly T[] {
  const first = choosable.filter(({ name }) => preferred.includes(name));
  return first.length > 0 ? first : choosable;
}

/**
 * Narrows a plan to its preferred backends, if any of them is eligible. Unlike a proxy, a kernel
 * path has no second choice to fall back to, so the other backends are left out.
 */
export function preferring(plan: ForwardPlan, preferred: readonly string[]): ForwardPlan {
  const backends = firstChoice(plan.backends, preferred);
  return backends.length === plan.backends.length ? plan : { ...plan, backends };
}

/**
 * Describes the effect of the preference on this host; null without a preference.
 *
 * @param serving the names of the eligible backends; null if not known yet
 */
export function preferenceInWords(
  { prefer }: Pick<DesiredFrontend, 'prefer'>,
  preferred: readonly string[],
  serving: readonly string[] | null,
): string | null {
  if (prefer !== 'local') return null;
  if (preferred.length === 0) return 'prefer local: no backend is on this host, so all are used';
  const own = preferred.join(', ');
  if (serving === null) return `prefer local: ${own} first`;
  const first = serving.filter((name) => preferred.includes(name));
  if (first.length > 0) return `prefer local: new connections go to ${first.join(', ')}`;
  const rest = serving.length > 0 ? 'using the other backends' : 'and so are all others';
  return `prefer local: ${own} on this host is unavailable, ${rest}`;
}
