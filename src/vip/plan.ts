/**
 * Compares the VIPs that this host should hold with the addresses in its kernel, and lists the
 * steps that remove the difference. Pure.
 *
 * A plan starts from what the kernel really has, and not from what the agent last did. So if an
 * operator runs `ip addr del` on the holder n1, the next plan restores the VIP, even if n1's agent
 * has missed the event.
 */
import { linkProblem } from './interface-choice.ts';
import type { Link, VipDesired, VipPlacement } from './ports.ts';

export interface PlanInput {
  /** The VIPs that this host should hold. */
  readonly vips: readonly VipPlacement[];
  readonly links: readonly Link[];
  /** The addresses in the kernel that Holdfast added. */
  readonly ours: readonly VipPlacement[];
  /** What this process has recorded as held. */
  readonly held: readonly VipPlacement[];
  /** Whether a VIP that must leave its interface can wait for a later plan, if many must leave. */
  readonly mayLeaveLater?: (address: string) => boolean;
}

/**
 * Deleting many addresses at once would delay the lease's renewal. Of the VIPs that can wait
 * (`mayLeaveLater`), one plan therefore withdraws only this many.
 */
export const WITHDRAWALS_PER_PLAN = 64;

export const UNWANTED = 'no longer assigned to this host';

export type Step =
  /** Deletes a VIP's address. Comes before its claim, so that a VIP is never on two interfaces. */
  | { readonly kind: 'withdraw'; readonly address: string; readonly reason: string }
  /** A VIP must be withdrawn, but is left to a later plan. */
  | { readonly kind: 'withdraw-later' }
  | { readonly kind: 'claim'; readonly vip: VipPlacement }
  /** Adds a held VIP again, because another program has deleted its address. */
  | { readonly kind: 'restore'; readonly vip: VipPlacement }
  | { readonly kind: 'keep'; readonly vip: VipPlacement }
  /** A desired VIP cannot be claimed, because its interface is missing or down. */
  | { readonly kind: 'wait'; readonly vip: VipPlacement; readonly reason: string };

/** The steps to take, in order, while the lease is valid. */
export function plan(situation: PlanInput): Step[] {
  const { vips, links, ours, held, mayLeaveLater = () => false } = situation;
  const [isWanted, isPresent, isHeld] = [memberOf(vips), memberOf(ours), memberOf(held)];
  const stale = [...ours, ...held].filter((vip) => !isWanted(vip));
  const leaving = new Set(stale.map(({ address }) => address));
  const later = new Set([...leaving].filter(mayLeaveLater).slice(WITHDRAWALS_PER_PLAN));
  const steps = [...leaving].map((address): Step => {
    if (later.has(address)) return { kind: 'withdraw-later' };
    return { kind: 'withdraw', address, reason: UNWANTED };
  });
  for (const vip of vips) {
    if (later.has(vip.address)) continue;
    // A withdrawal deletes the address from all interfaces. If this VIP also has a stale copy on
    // another interface, its correct copy goes too, and the VIP has to be claimed again.
    const stays = !leaving.has(vip.address);
    steps.push(...stepsFor(vip, links, stays && isPresent(vip), stays && isHeld(vip)));
  }
  return steps;
}

/** Returns a constant-time test of whether `vips` has a given address on a given interface. */
export function memberOf(vips: readonly VipPlacement[]): (vip: VipPlacement) => boolean {
  const byLink = new Map<string, Set<string>>();
  for (const { address, interface: link } of vips) {
    if (byLink.get(link)?.add(address) === undefined) byLink.set(link, new Set([address]));
  }
  return (vip) => byLink.get(vip.interface)?.has(vip.address) === true;
}

function stepsFor(
  vip: VipPlacement,
  links: readonly Link[],
  present: boolean,
  held: boolean,
): Step[] {
  // Keep a held VIP even if its interface has lost the carrier. It can conflict with no other host
  // then, and clients on this host can still use it.
  if (present && held) return [{ kind: 'keep', vip }];
  const reason = linkProblem(vip.interface, links);
  if (reason === null) return [held ? { kind: 'restore', vip } : { kind: 'claim', vip }];
  const wait: Step = { kind: 'wait', vip, reason };
  return present || held ? [{ kind: 'withdraw', address: vip.address, reason }, wait] : [wait];
}

/** Whether both are the same address on the same interface. */
function samePlacement(left: VipPlacement, right: VipPlacement): boolean {
  return left.address === right.address && left.interface === right.interface;
}

/** Whether both are the same VIPs in the same order, each on the same interface. */
export function samePlacements(
  left: readonly VipPlacement[],
  right: readonly VipPlacement[],
): boolean {
  return (
    left.length === right.length &&
    left.every((vip, at) => {
      const other = right[at];
      return other !== undefined && samePlacement(vip, other);
    })
  );
}

/**
 * The addresses that were added, removed or changed between two desired states. Entries are
 * compared as objects, so an equal entry in a new object counts as changed.
 */
export function changedAddresses(before: VipDesired, after: VipDesired): ReadonlySet<string> {
  const changed = (['vips', 'awaited'] as const).flatMap((list) => {
    const gone = new Set(before[list]);
    const added = after[list]?.filter((vip) => !gone.delete(vip)) ?? [];
    return [...gone, ...added];
  });
  return new Set(changed.map(({ address }) => address));
}

/** Picks the steps of the given kinds, and returns their VIPs. */
export function vipsOf(
  steps: readonly Step[],
  ...kinds: readonly Extract<Step, { vip: VipPlacement }>['kind'][]
): readonly VipPlacement[] {
  const vips: VipPlacement[] = [];
  for (const step of steps) {
    if ('vip' in step && kinds.includes(step.kind)) vips.push(step.vip);
  }
  return vips;
}
