/**
 * Expresses a scheduler as a lookup table for the kernel: a connection counter or a client hash
 * selects a slot, and the slot a backend. Pure.
 *
 * A counter is used rather than nftables' `numgen random`, with which the backends' shares were
 * still 2% off after thousands of connections.
 */
import { assert, unreachable } from '../../base/assert.ts';
import { hashOf, scoreOf } from '../../base/rendezvous.ts';
import type { ForwardBackend, ForwardPlan } from '../ports.ts';

/**
 * The largest table. More slots would cost memory and time on each change, and would not balance
 * noticeably better.
 */
const MAX_SLOTS = 4096;
/**
 * With this many pseudorandom slots, a backend's share of clients is off by less than one
 * percentage point.
 */
const HASH_SLOTS = 4096;

/**
 * The backend of each slot; empty without backends. The result is the same on every host,
 * regardless of the order of the backends.
 *
 * @param turn the start of the rotation. The counter restarts with each change, and its first
 *   connection must not always go to the same backend.
 */
export function slotsOf(
  { scheduler, backends }: Pick<ForwardPlan, 'scheduler' | 'backends'>,
  turn: number,
): readonly ForwardBackend[] {
  const ordered = backends.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  if (ordered.length === 0) return [];
  switch (scheduler) {
    case 'round-robin':
      return rotated(ordered, turn);
    case 'weighted':
      return rotated(interleaved(ordered), turn);
    case 'source-hash':
      return hashed(ordered);
    case 'least-connections':
      assert(false, 'least-connections is no table');
      return [];
    default:
      return unreachable(scheduler);
  }
}

function rotated<T>(items: readonly T[], turn: number): readonly T[] {
  const start = turn % items.length;
  return [...items.slice(start), ...items.slice(0, start)];
}

/** Gives each backend slots in proportion to its weight, spread as evenly as possible. */
function interleaved(backends: readonly ForwardBackend[]): readonly ForwardBackend[] {
  const divisor = backends.reduce((common, { weight }) => gcd(common, weight), 0);
  const total = backends.reduce((sum, { weight }) => sum + weight / divisor, 0);
  const scale = Math.min(1, MAX_SLOTS / total) / divisor;
  const places = backends.flatMap((backend) => {
    const slots = Math.max(1, Math.round(backend.weight * scale));
    return Array.from({ length: slots }, (_, slot) => ({ at: (slot + 0.5) / slots, backend }));
  });
  return places.sort((a, b) => a.at - b.at).map(({ backend }) => backend);
}

function gcd(a: number, b: number): number {
  return b === 0 ? a : gcd(b, a % b);
}

/**
 * The table for `source-hash`: each slot goes to the backend with the highest score for it. So a
 * removed backend's slots are shared among the others, and no other slot moves.
 */
function hashed(backends: readonly ForwardBackend[]): readonly ForwardBackend[] {
  const seeds = backends.map(({ address, port }) => hashOf(`${address} ${port}`));
  return Array.from({ length: HASH_SLOTS }, (_, slot) => {
    let best = backends[0] as ForwardBackend;
    let highest = Number.NEGATIVE_INFINITY;
    for (const [index, backend] of backends.entries()) {
      const score = scoreOf(seeds[index] ?? 0, slot, backend.weight);
      if (score <= highest) continue;
      highest = score;
      best = backend;
    }
    return best;
  });
}
