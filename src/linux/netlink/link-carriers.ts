/**
 * Finds the lower interfaces that currently carry an interface's frames, such as a bond's active
 * slave. When a bond fails over, or a bridge's uplink returns, the bond or bridge itself shows no
 * change of carrier. Its frames now use another switch port, however, so its VIPs must be announced
 * again. A change in the lower interfaces reveals that. Pure.
 */
import type { LinkRow } from './rtnetlink.ts';

/**
 * The names of the interfaces that carry the frames of `link`, in alphabetical order. The list is
 * empty if `link` has no lower interfaces.
 */
export function carriersOf(link: LinkRow, links: readonly LinkRow[]): readonly string[] {
  const found = new Map<number, string>();
  const descend = (from: LinkRow): void => {
    for (const below of directlyBelow(from, links)) {
      if (!below.up || found.has(below.index) || below.index === link.index) continue;
      found.set(below.index, below.name);
      descend(below);
    }
  };
  descend(link);
  return [...found.values()].sort();
}

function directlyBelow(link: LinkRow, links: readonly LinkRow[]): readonly LinkRow[] {
  const { activeSlave } = link;
  // In modes other than active-backup, all slaves carry traffic and none is marked active.
  if (activeSlave !== null) return links.filter(({ index }) => index === activeSlave);
  return links.filter(({ index, master }) => master === link.index || index === link.parent);
}
