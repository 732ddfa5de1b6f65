/**
 * What changes from one spec to another, as lines that a person reads before saying yes. Items of
 * lists are named by what they are (`frontends[kube-apiserver]`), so that removing the first VIP
 * does not read as changing all the others.
 */

import { specBody } from './document.ts';
import { poolCovers } from './pools.ts';
import type { PoolSpec, Spec, StaticBackend } from './spec.ts';

/** Bounds both the reply and the work. */
export const maxDiffLines = 2_000;

export function sameSpec(left: Spec, right: Spec): boolean {
  return differences(left, right).next().done === true;
}

/**
 * One line per difference: `+ path: value`, `- path: value`, `~ path: old → new`; none if equal.
 * After {@link maxDiffLines}, a last line says that there are more.
 */
export function diffSpecs(before: Spec, after: Spec): string[] {
  const lines: string[] = [];
  for (const line of differences(before, after)) {
    if (lines.length === maxDiffLines) return [...lines, '… further changes are not shown'];
    lines.push(line);
  }
  return lines;
}

function* differences(before: Spec, after: Spec): Generator<string> {
  const [old, now] = [sectionsOf(before), sectionsOf(after)];
  for (const [path, value, other] of unmatched(old, now)) {
    yield other === undefined ? `- ${path}: ${value}` : `~ ${path}: ${value} → ${other}`;
  }
  for (const [path, value, other] of unmatched(now, old)) {
    if (other === undefined) yield `+ ${path}: ${value}`;
  }
}

/** Parts of a document by path. Each frontend is one, so that unchanged ones are not flattened. */
type Sections = ReadonlyMap<string, unknown>;

function sectionsOf(spec: Spec): Sections {
  return new Map(
    Object.entries(specBody(spec)).flatMap(([key, value]): [string, unknown][] =>
      key === 'frontends' && Array.isArray(value)
        ? value.map((item, index) => [
            `${key}[${itemName(item, index)}]`,
            { ...item, ...backupOrder(spec.frontends[index]?.backends.static ?? []) },
          ])
        : [[key, value]],
    ),
  );
}

/** The only order in a frontend that matters. */
function backupOrder(backends: readonly StaticBackend[]): { readonly backupOrder?: string } {
  const backups = backends.filter(({ backup }) => backup === true);
  return backups.length < 2 ? {} : { backupOrder: backups.map(itemName).join(', ') };
}

/** The values of `from` that are different or missing in `to`. */
function* unmatched(
  from: Sections,
  to: Sections,
): Generator<[path: string, value: string, other: string | undefined]> {
  for (const [root, section] of from) {
    if (JSON.stringify(section) === JSON.stringify(to.get(root))) continue;
    const others = flatten(root, to.get(root) ?? {});
    for (const [path, value] of flatten(root, section)) {
      if (others.get(path) !== value) yield [path, value, others.get(path)];
    }
  }
}

/**
 * What would stop answering if `after` replaced `before`, in words; empty where nothing would, so
 * that no confirmation is needed.
 */
export function needsConfirmation(before: Spec, after: Spec): string[] {
  const reasons: string[] = [];
  for (const vip of before.vips) {
    const next = after.vips.find((each) => each.address === vip.address);
    if (next === undefined) reasons.push(`the VIP ${vip.address} would be removed`);
    else if (next.announce !== vip.announce) {
      reasons.push(`the VIP ${vip.address} would depend on announce: ${next.announce ?? 'arp'}`);
    }
  }
  const leased = new Map(after.vips.map(({ address, dhcp }) => [address, dhcp?.clientId]));
  for (const { address, dhcp } of before.vips) {
    if (![undefined, dhcp?.clientId].includes(leased.get(address)))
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
    if (after.pools?.some((each) => servesAllOf(each, pool)) === true) continue;
    reasons.push(`Services could lose their addresses from the pool ${pool.name}`);
  }
  return reasons;
}

function servesAllOf(next: PoolSpec, pool: PoolSpec): boolean {
  if (next.name !== pool.name || next.dhcp !== pool.dhcp || !poolCovers(next, pool)) return false;
  if (next.namespaces.length === 0) return true;
  return pool.namespaces.length > 0 && pool.namespaces.every((it) => next.namespaces.includes(it));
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
      for (const [key, inner] of Object.entries(value)) {
        walk(`${path}.${key}`, inner);
      }
    } else leaves.set(path, String(value));
  };
  walk(root, section);
  return leaves;
}

function itemName(item: unknown, index: number): string {
  if (typeof item === 'string') return item;
  if (typeof item !== 'object' || item === null) return String(index);
  if ('name' in item) return String(item.name);
  if (!('address' in item)) return String(index);
  // Several BGP peers may have one address, each for other hosts.
  if ('hosts' in item) return `${item.address} ${item.hosts}`.trim();
  return 'port' in item ? `${item.address}:${item.port}` : String(item.address);
}
