/** Shortens a long list to what a reader needs first. */

/**
 * Returns all items if there are at most `capacity`. A longer list is cut to that length, after its
 * unhealthy items have been moved to the front.
 */
export function worstFirst<T>(
  all: readonly T[],
  capacity: number,
  isHealthy: (each: T) => boolean,
): { readonly shown: readonly T[]; readonly rest: number } {
  if (all.length <= capacity) return { shown: all, rest: 0 };
  const worst = [...all.filter((each) => !isHealthy(each)), ...all.filter(isHealthy)];
  return { shown: worst.slice(0, capacity), rest: all.length - capacity };
}
