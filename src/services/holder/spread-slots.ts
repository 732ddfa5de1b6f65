/**
 * Decides which node gets which share of a spread VIP's new connections. Pure.
 *
 * The holder's kernel hashes each new connection to one of a fixed number of *slots*, and this file
 * gives each slot to a node. For each slot, every node draws a pseudo-random score from its ID,
 * multiplied by its number of endpoints, and the highest score wins (rendezvous hashing). All
 * members therefore compute the same table. If n3 leaves the nodes n1, n2 and n3, only n3's slots
 * change, and n1 and n2 keep theirs.
 */
import { hashOf, scoreOf } from '../../base/rendezvous.ts';
import type { Spread } from '../../cluster/state/services.ts';

/**
 * The scores of at most this many members are cached, and then the cache is emptied. No cluster has
 * this many members at once, so the cache fills up only as members leave and new ones join.
 */
const MAX_CACHED = 256;

export class SlotTables {
  readonly #size: number;
  /** By member, the score that it would have in each slot with a single endpoint. */
  readonly #scores = new Map<string, Float32Array>();

  constructor(size: number) {
    this.#size = size;
  }

  /** Returns, for each slot, the index in `nodes` of the node that gets the slot. */
  of(nodes: Spread['nodes']): Uint8Array {
    const slots = new Uint8Array(this.#size);
    const best = new Float64Array(this.#size);
    for (const [index, { id, endpoints }] of nodes.entries()) {
      const scores = this.#scoresOf(id);
      for (let slot = 0; slot < scores.length; slot++) {
        const score = (scores[slot] ?? 0) * endpoints;
        if (score <= (best[slot] ?? 0)) continue;
        best[slot] = score;
        slots[slot] = index;
      }
    }
    return slots;
  }

  #scoresOf(id: string): Float32Array {
    const known = this.#scores.get(id);
    if (known !== undefined) return known;
    if (this.#scores.size >= MAX_CACHED) this.#scores.clear();
    const seed = hashOf(id);
    const scores = new Float32Array(this.#size).map((_, slot) => scoreOf(seed, slot, 1));
    this.#scores.set(id, scores);
    return scores;
  }
}
