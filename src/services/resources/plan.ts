/**
 * Decides which version of each AddressPool and BGPPeer takes effect. A new version is refused if
 * it is invalid, or conflicts with another pool or peer. The previous version, which is in the
 * replicated state, then stays in effect. Pure.
 */

import { sameData } from '../../base/same-data.ts';
import {
  peerConflict,
  poolConflict,
  type Resources,
  type Taken,
} from '../../cluster/spec/ownership.ts';
import { MAX_POOLS, poolFormat } from '../../cluster/spec/pools.ts';
import type { BgpPeerSpec, SecretReference } from '../../cluster/spec/routing.ts';
import { type Parsed, parsePeer, parsePool, secretReference } from './parse.ts';

export interface ResourceObject {
  readonly name: string;
  /** RFC 3339. */
  readonly created: string;
  readonly spec: Readonly<Record<string, unknown>>;
}

export interface Refusal {
  readonly reason: 'Invalid' | 'Conflict' | 'SecretUnavailable';
  readonly message: string;
}

export interface PlanInput {
  readonly pools: readonly ResourceObject[];
  readonly peers: readonly ResourceObject[];
  readonly current: Resources;
  readonly taken: Taken;
  /**
   * The newest version of the replicated state's format that all members support. Settings that
   * need a newer version are refused. If this is absent, all settings are accepted.
   */
  readonly format?: number;
  /** The pools whose addresses Services use. Such a pool stays after its AddressPool is deleted. */
  readonly usedPools?: readonly string[];
  /** Why the password cannot be read, or null. */
  readonly secretProblem: (secret: SecretReference) => string | null;
}

export interface Plan {
  readonly resources: Resources;
  /** By name. */
  readonly refusedPools: ReadonlyMap<string, Refusal>;
  readonly refusedPeers: ReadonlyMap<string, Refusal>;
}

export function planResources({
  current,
  taken,
  usedPools = [],
  format = Number.POSITIVE_INFINITY,
  secretProblem,
  ...objects
}: PlanInput): Plan {
  const peers = admit<BgpPeerSpec>(objects.peers, current.peers, {
    parse: parsePeer,
    refusal: (peer, others) => {
      const conflict = peerConflict(peer, { ...taken, peers: [...taken.peers, ...others] });
      if (conflict !== null) return { reason: 'Conflict', message: `the peer ${conflict}` };
      const message = peer.passwordSecret && secretProblem(peer.passwordSecret);
      return message ? { reason: 'SecretUnavailable', message } : null;
    },
  });
  const live = current.pools.filter(({ deleted }) => !deleted);
  const pools = admit(objects.pools, live, {
    parse: (object) => parsePool(object, [...taken.peers, ...peers.admitted]),
    refusal: (pool, others) => {
      const conflict = poolConflict(pool, { ...taken, pools: [...taken.pools, ...others] });
      if (conflict !== null) return { reason: 'Conflict', message: `the pool ${conflict}` };
      return poolFormat(pool) > format ? tooNew : null;
    },
  });
  const names = new Set([...taken.pools, ...pools.admitted].map(({ name }) => name));
  const deleted = current.pools
    .filter(({ name }) => usedPools.includes(name) && !names.has(name))
    .slice(0, MAX_POOLS)
    .map((pool) => ({ ...pool, deleted: true as const }));
  return {
    resources: { pools: [...pools.admitted, ...deleted], peers: peers.admitted },
    refusedPools: pools.refused,
    refusedPeers: peers.refused,
  };
}

const tooNew: Refusal = {
  reason: 'Invalid',
  message: 'it uses a setting of a newer version; upgrade all members first',
};

/** The Secrets that these BGPPeers name, and those that the peers now in effect name. */
export function secretsOf(
  objects: readonly ResourceObject[],
  current: readonly BgpPeerSpec[],
): readonly SecretReference[] {
  const wanted = objects.flatMap(({ spec }) => {
    const { data } = secretReference.safeParse(spec.passwordSecret);
    return data === undefined ? [] : [{ ...data, version: '' }];
  });
  return [...wanted, ...current.flatMap(({ passwordSecret }) => passwordSecret ?? [])];
}

interface Rules<T> {
  readonly parse: (object: ResourceObject) => Parsed<T>;
  readonly refusal: (item: T, others: readonly T[]) => Refusal | null;
}

/**
 * Decides which version of each object takes effect. The result is sorted by the objects' creation
 * time, because pools are tried in that order.
 */
function admit<T extends { readonly name?: string }>(
  objects: readonly ResourceObject[],
  current: readonly T[],
  rules: Rules<T>,
): { readonly admitted: readonly T[]; readonly refused: ReadonlyMap<string, Refusal> } {
  const keyOf = ({ created, name }: ResourceObject): string => `${created} ${name}`;
  const sorted = objects.toSorted((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1));
  const refused = new Map<string, Refusal>();
  const active = new Map<string, T>();
  const wanted = new Map<string, T>();
  for (const object of sorted) {
    const { name } = object;
    const last = current.find((item) => item.name === name);
    if (last !== undefined) active.set(name, last);
    const parsed = rules.parse(object);
    if ('problem' in parsed) refused.set(name, { reason: 'Invalid', message: parsed.problem });
    else if (!sameData(parsed.value, last)) wanted.set(name, parsed.value);
  }
  const refusalAmong = (items: ReadonlyMap<string, T>, name: string, item: T): Refusal | null =>
    rules.refusal(
      item,
      [...items].flatMap(([other, each]) => (other === name ? [] : [each])),
    );
  // First try to accept all edits at once. Two pools that exchange addresses need that, because
  // either edit alone would conflict with the other pool.
  const edited = new Map([...active].map(([name, last]) => [name, wanted.get(name) ?? last]));
  if ([...edited].every(([name, it]) => !wanted.has(name) || !refusalAmong(edited, name, it))) {
    for (const [name, item] of edited) {
      active.set(name, item);
      wanted.delete(name);
    }
  }
  // Then go through the remaining changes one by one, and accept each that does not conflict with
  // what is in effect. Repeat until no more are accepted, because an accepted edit may resolve
  // another's conflict.
  for (let pending = Number.POSITIVE_INFINITY; wanted.size < pending; ) {
    pending = wanted.size;
    for (const [name, item] of wanted) {
      const refusal = refusalAmong(active, name, item);
      if (refusal !== null) refused.set(name, refusal);
      else {
        active.set(name, item);
        wanted.delete(name);
        refused.delete(name);
      }
    }
  }
  return { admitted: sorted.flatMap(({ name }) => active.get(name) ?? []), refused };
}
