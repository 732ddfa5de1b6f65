/**
 * The differences between two specs, for an operator to confirm. List items are identified by name
 * (`frontends[kube-apiserver]`), so that removing one does not show all later ones as changed.
 */

import { nowhere } from '../../base/interface-selector.ts';
import { sameData } from '../../base/same-data.ts';
import type { Work } from '../../base/slices.ts';
import { frontendBody, specBody } from './document.ts';
import { isAggregated, poolCovers } from './pools.ts';
import { type BgpPeerSpec, peerScope } from './routing.ts';
import type { FrontendSpec, PoolSpec, Spec, StaticBackend, VipSpec } from './spec.ts';
import { findVip } from './vip-index.ts';

/** The most lines of a diff. This bounds both the size of the reply and the time to compute it. */
export const MAX_DIFF_LINES = 2_000;

export function sameSpec(left: Spec, right: Spec): boolean {
  // The next two checks find most differences early, without serializing up to a thousand VIPs.
  if (left.vips.length !== right.vips.length) return false;
  const changed = left.vips.find((vip) => !sameData(vip, findVip(right.vips, vip.address)));
  if (changed !== undefined && differ(onlyVip(left, changed), onlyVip(right, changed)))
    return false;
  return !differ(left, right);
}

function onlyVip(spec: Spec, { address }: VipSpec): Spec {
  return { ...spec, vips: spec.vips.filter((vip) => vip.address === address), frontends: [] };
}

function differ(left: Spec, right: Spec): boolean {
  for (const section of changedSections(left, right)) {
    if (section !== null && linesOf(section).flat().length > 0) return true;
  }
  return false;
}

/**
 * One line per difference: `+ path: value`, `- path: value`, `~ path: old → new`; none if equal.
 * After {@link MAX_DIFF_LINES}, a last line says that there are more.
 */
export function* diffingSpecs(before: Spec, after: Spec): Work<string[]> {
  let [changed, added]: [string[], string[]] = [[], []];
  for (const section of changedSections(before, after)) {
    yield;
    if (changed.length > MAX_DIFF_LINES) break;
    if (section === null || (section.old === undefined && added.length > MAX_DIFF_LINES)) continue;
    const [moreChanged, moreAdded] = linesOf(section);
    changed = changed.concat(moreChanged);
    if (added.length <= MAX_DIFF_LINES) added = added.concat(moreAdded);
  }
  const lines = [...changed, ...added];
  if (lines.length <= MAX_DIFF_LINES) return lines;
  return [...lines.slice(0, MAX_DIFF_LINES), '… further changes are not shown'];
}

/**
 * One part of the spec document, before and after the change. A side that lacks it is undefined.
 */
interface Section {
  readonly root: string;
  readonly old: unknown;
  readonly now: unknown;
}

/**
 * The parts of the document that may differ. Each frontend is a part of its own, and null is
 * yielded in place of a frontend that is certainly unchanged.
 */
function* changedSections(before: Spec, after: Spec): Generator<Section | null> {
  const old = specBody({ ...before, frontends: [] });
  const now = specBody({ ...after, frontends: [] });
  for (const root of Object.keys({ ...old, ...now })) {
    if (root === 'frontends') yield* frontendSections(before, after);
    else if (!sameData(old[root], now[root])) yield { root, old: old[root], now: now[root] };
  }
}

function* frontendSections(before: Spec, after: Spec): Generator<Section | null> {
  const byName = ({ frontends }: Spec) => new Map(frontends.map((each) => [each.name, each]));
  const [olds, nows] = [byName(before), byName(after)];
  for (const name of new Set([...olds.keys(), ...nows.keys()])) {
    const [old, now] = [olds.get(name), nows.get(name)];
    if (sameData(old, now)) yield null;
    else
      yield {
        root: `frontends[${name}]`,
        old: old && bodyOf(old, now),
        now: now && bodyOf(now, old),
      };
  }
}

/**
 * The frontend as the document shows it, without the static backends that are unchanged in `other`,
 * which is the same frontend on the other side of the diff.
 */
function bodyOf(frontend: FrontendSpec, other: FrontendSpec | undefined): unknown {
  const { backends } = frontend;
  const others = new Map(other?.backends.static.map((each) => [itemName(each, 0), each]));
  const own = backends.static.filter((each) => !sameData(each, others.get(itemName(each, 0))));
  const body = frontendBody({ ...frontend, backends: { ...backends, static: own } });
  return { ...body, ...backupOrder(backends.static) };
}

/**
 * The order of the backup servers, as a field for the diff to compare. It is the only list in a
 * frontend whose order matters.
 */
function backupOrder(backends: readonly StaticBackend[]): { readonly backupOrder?: string } {
  const backups = backends.filter(({ backup }) => backup === true);
  return backups.length < 2 ? {} : { backupOrder: backups.map(itemName).join(', ') };
}

/** Like {@link diffingSpecs}, for any two values of a document. */
export function diffValues(root: string, old: unknown, now: unknown): string[] {
  return linesOf({ root, old, now }).flat();
}

function linesOf(section: Section): [removedOrChanged: string[], added: string[]] {
  const old = flatten(section.root, section.old ?? {});
  const now = flatten(section.root, section.now ?? {});
  const changed = [...old].filter(([path, value]) => now.get(path) !== value);
  return [
    changed.map(([path, value]) =>
      now.has(path) ? `~ ${path}: ${value} → ${now.get(path)}` : `- ${path}: ${value}`,
    ),
    [...now].filter(([path]) => !old.has(path)).map(([path, value]) => `+ ${path}: ${value}`),
  ];
}

/** The ways in which replacing `before` with `after` could cause an outage; empty if none. */
export function needsConfirmation(before: Spec, after: Spec): string[] {
  const reasons: string[] = [];
  for (const vip of before.vips) {
    const next = findVip(after.vips, vip.address);
    if (next === undefined) reasons.push(`the VIP ${vip.address} would be removed`);
    else if (next.announce !== vip.announce) {
      reasons.push(`the VIP ${vip.address} would depend on announce: ${next.announce ?? 'arp'}`);
    }
  }
  for (const { address, dhcp, services = [] } of before.vips) {
    const next = services.length > 0 ? findVip(after.vips, address) : undefined;
    for (const key of services.filter((it) => next && !next.services?.includes(it)))
      reasons.push(`the Service ${key} would lose the address ${address}`);
    if (![undefined, dhcp?.clientId].includes(findVip(after.vips, address)?.dhcp?.clientId))
      reasons.push(`the VIP ${address} would be down until a DHCP server leases it`);
  }
  for (const address of new Set(before.bgp?.peers.map((peer) => peer.address))) {
    if (after.bgp?.peers.some((peer) => peer.address === address)) continue;
    reasons.push(`the BGP peer ${address} would lose its routes`);
  }
  const successors = new Map(after.frontends.map((each) => [each.name, each]));
  for (const frontend of before.frontends) {
    const successor = successors.get(frontend.name);
    if (successor === undefined) {
      reasons.push(`the frontend ${frontend.name} would be removed`);
    } else if (hasBackends(frontend) && !hasBackends(successor)) {
      reasons.push(`the frontend ${frontend.name} would lose its last backend`);
    }
  }
  for (const pool of before.pools ?? []) {
    const next = after.pools?.find((each) => servesAllOf(each, pool));
    if (next === undefined)
      reasons.push(`Services could lose their addresses from the pool ${pool.name}`);
    else if (next.interface === nowhere && pool.interface !== nowhere)
      reasons.push(`the pool ${pool.name} would no longer be announced`);
  }
  return reasons;
}

function servesAllOf(next: PoolSpec, pool: PoolSpec): boolean {
  if (next.name !== pool.name || next.dhcp !== pool.dhcp || !poolCovers(next, pool)) return false;
  if (isAggregated(next) && !isAggregated(pool)) return false;
  const namespacesOf = (it: PoolSpec) => [...it.namespaces, ...(it.namespaceSelectors ?? [])];
  return (
    allowsAllOf(namespacesOf(next), namespacesOf(pool)) &&
    allowsAllOf(next.serviceSelectors, pool.serviceSelectors) &&
    allowsAllOf(next.nodeSelectors, pool.nodeSelectors)
  );
}

/**
 * Whether `next` allows everything that `before` allows. Each is a list of alternatives, and an
 * empty list allows everything.
 */
export function allowsAllOf(
  next: readonly unknown[] = [],
  before: readonly unknown[] = [],
): boolean {
  if (next.length === 0) return true;
  return before.length > 0 && before.every((it) => next.some((each) => sameData(each, it)));
}

function hasBackends(frontend: Spec['frontends'][number]): boolean {
  const { members, static: fixed } = frontend.backends;
  return members !== null || fixed.some((backend) => !backend.draining);
}

/** Path → value as text, in the order of the document. */
function flatten(root: string, section: unknown): Map<string, string> {
  const leaves = new Map<string, string>();
  const walk = (path: string, value: unknown): void => {
    if (Array.isArray(value)) {
      for (const [index, item] of value.entries()) walk(`${path}[${itemName(item, index)}]`, item);
    } else if (typeof value === 'object' && value !== null) {
      // An empty object must show in the diff, because an empty label selector matches everything.
      if (path !== root && Object.keys(value).length === 0) leaves.set(path, '{}');
      for (const [key, inner] of Object.entries(value)) {
        walk(`${path}.${key}`, inner);
      }
    } else leaves.set(path, String(value));
  };
  walk(root, section);
  return leaves;
}

/** What identifies an item of a list to an operator. */
export function itemName(item: unknown, index = 0): string {
  if (typeof item === 'string') return item;
  if (typeof item !== 'object' || item === null) return String(index);
  if ('name' in item) return String(item.name);
  if (!('address' in item)) return String(index);
  // Several BGP peers may have the same address if they apply to different hosts, so the hosts are
  // part of a peer's name.
  if ('hosts' in item) return `${item.address} ${peerScope(item as BgpPeerSpec)}`.trim();
  return 'port' in item ? `${item.address}:${item.port}` : String(item.address);
}
