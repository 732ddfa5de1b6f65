/** Who has more connections than a fair share, and whether that is worth a change. Pure. */
import type { FrontendStatus } from '../../cluster/status/document.ts';

export interface Share {
  readonly server: string;
  readonly connections: number;
  /** As many as its weight gives it. */
  readonly fair: number;
  /** Beyond that. */
  readonly surplus: number;
}

/**
 * Among the servers that may be given connections: what the others have, they keep.
 *
 * @param isWeighted whether the scheduler looks at weights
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

/** As even as chance would leave them: beyond that, clients would be sent round for nothing. */
export function areEven(shares: readonly Share[]): boolean {
  return shares.every(({ fair, surplus, connections }) => {
    const chance = Math.sqrt(fair);
    // What one server lacks, several others have in small parts.
    return surplus <= chance && fair - connections <= 2 * chance;
  });
}
