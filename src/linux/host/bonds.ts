/** Finds a bond that sends from its ports' MACs instead of its own. Pure. */
import type { LinkRow } from '../netlink/rtnetlink.ts';

/** BOND_MODE_TLB and BOND_MODE_ALB of linux/if_bonding.h. */
const modeNames: Readonly<Record<number, string>> = { 5: 'balance-tlb', 6: 'balance-alb' };
/** How many layers of interfaces are searched. A bridge on a VLAN of a bond is three deep. */
const MAX_DEPTH = 4;

export const BOND_REMEDY = 'use the bond mode 802.3ad or active-backup';

/**
 * Describes a bond that sends from its ports' MACs, if the interface `name` is one or is stacked on
 * one. Otherwise null.
 */
export function bondWithPortMacs(name: string, links: readonly LinkRow[]): string | null {
  const bond = findBond(name, links);
  return bond && `${bond.name} is a ${modeNames[bond.bondMode ?? 0]} bond`;
}

/**
 * The MACs of the ports of the bond that {@link bondWithPortMacs} finds. That bond answers ARP
 * requests with any of them.
 */
export function portMacsBelow(name: string, links: readonly LinkRow[]): string[] {
  const bond = findBond(name, links);
  return links.flatMap(({ master, mac }) => (master === bond?.index && mac) || []);
}

function findBond(name: string, links: readonly LinkRow[]): LinkRow | null {
  let level = links.filter((link) => link.name === name);
  for (let depth = 0; depth < MAX_DEPTH; depth++) {
    const bond = level.find(({ bondMode = 0 }) => bondMode in modeNames);
    if (bond !== undefined) return bond;
    const above = level;
    level = links.filter(({ index, master }) =>
      above.some((it) => master === it.index || (!it.isPair && index === it.parent)),
    );
  }
  return null;
}

/** Whether the host has any bond that sends from its ports' MACs. */
export function hasBondWithPortMacs(links: readonly LinkRow[]): boolean {
  return links.some(({ bondMode = 0 }) => bondMode in modeNames);
}
