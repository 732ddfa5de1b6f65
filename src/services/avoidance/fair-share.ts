/**
 * Divides a size budget among the Services of all namespaces, so that a large namespace cannot
 * crowd out the other namespaces. Pure.
 */

export function namespaceOf(service: string): string {
  return service.slice(0, service.indexOf('/'));
}

/**
 * Returns the Services that fit into the budget. They are admitted one at a time: the namespace
 * that has used the least so far adds its smallest remaining Service.
 *
 * @param costs how much of the budget each Service needs, by `namespace/name`
 */
export function fairShare(costs: ReadonlyMap<string, number>, budget: number): Set<string> {
  const used = new Map<string, number>();
  const ranked = [...costs]
    .sort(([, a], [, b]) => a - b)
    .map(([service, cost]) => {
      const rank = (used.get(namespaceOf(service)) ?? 0) + cost;
      used.set(namespaceOf(service), rank);
      return { service, cost, rank };
    })
    .sort((a, b) => a.rank - b.rank);
  const admitted = new Set<string>();
  let left = budget;
  for (const { service, cost } of ranked) {
    if (cost > left) continue;
    left -= cost;
    admitted.add(service);
  }
  return admitted;
}
