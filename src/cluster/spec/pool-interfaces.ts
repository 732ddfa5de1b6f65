/** The spec's rules for a pool on several interfaces. */
import { nowhere } from '../../base/interface-selector.ts';
import type { PoolDraft } from './schema.ts';
import type { PoolSpec } from './spec.ts';

/**
 * A pool with several interfaces cannot use these fields, because they rely on all members and
 * clients of a VIP being on one link.
 */
const singleLinkFields = ['dhcp', 'shared', 'spread'] as const;

/**
 * The pool's fields for these interface selectors: `interface` for one, `interfaces` for several.
 */
export function interfaceFields(
  selectors: readonly string[],
): Pick<PoolSpec, 'interface' | 'interfaces'> {
  const interfaces = [...new Set(selectors)];
  if (interfaces.length > 1) return { interface: null, interfaces };
  return { interface: interfaces[0] ?? null };
}

export function interfaceProblems(pools: readonly PoolDraft[] = []): string[] {
  return pools.flatMap((pool, index) => {
    const [path, listed] = [`spec.pools[${index}]`, new Set(pool.interfaces)];
    const others = [
      ...(listed.size > 0 && pool.interface !== undefined ? ['interface'] : []),
      ...singleLinkFields.filter((key) => listed.size > 1 && pool[key]),
    ];
    return [
      ...others.map((key) => `${path}.interfaces: contradicts ${path}.${key}; set only one`),
      ...(listed.size > 1 && listed.has(nowhere)
        ? [`${path}.interfaces: ${nowhere} excludes all others`]
        : []),
    ];
  });
}
