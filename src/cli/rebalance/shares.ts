/** Computes each server's fair share of connections, and whether to rebalance. Pure. */
import type { FrontendStatus } from '../../cluster/status/document.ts';

export interface Share {
  readonly server: string;
  readonly connections: number;
  /** Its share according to its weight. */
  readonly fair: number;
  /** Connections above the fair share. */
  readonly surplus: number;
}

/**
 * Computes the share of each server that gets new connections. Other servers, such as drained ones,
 * are left out and keep their connections.
 *
 * @param isWeighted whether the scheduler uses weights
 */
export function sharesOf(
  { backends }: Pick<FrontendStatus, 'backends'>,
  connections: ReadonlyMap<string, number>,
  isWeighted: boolean,
): readonly Share[] {
  const able = backends.filter(
    ({ state, weight, standby }) => state === 'up' && weight > 0 && standby !== true,
  );
  const weightOf = ({ weight }: { readonly weight: number }): number => (isWeighted ? weight : 1);
  const weights = able.reduce((sum, each) => sum + weightOf(each), 0);
  const countOf = (name: string): number => connections.get(name) ?? 0;
  const all = able.reduce((sum, { name }) => sum + countOf(name), 0);
  return able.map((each) => {
    const fair = Math.ceil((all * weightOf(each)) / weights);
    const own = countOf(each.name);
    const surplus = Math.max(0, own - fair);
    return { server: each.name, connections: own, fair, surplus };
  });
}

/** Whether the imbalance is within random variation, so that reconnects would gain nothing. */
export function areEven(shares: readonly Share[]): boolean {
  return shares.every(({ fair, surplus, connections }) => {
    const chance = Math.sqrt(fair);
    // A server with far too few connections also counts as an imbalance. The surpluses alone could
    // miss it, because the connections that it lacks may be spread thinly over several other
    // servers.
    return surplus <= chance && fair - connections <= 2 * chance;
  });
}
