/**
 * Divides the hash slots of a spread VIP among its nodes, alike on every member. Each node draws a
 * score for each slot from its ID, times its number of endpoints, and the highest wins (rendezvous
 * hashing). So when one of three nodes leaves, only its own third of the slots moves. Pure.
 */
import { hashOf, scoreOf } from '../../base/rendezvous.ts';
import type { Spread } from '../../cluster/state/services.ts';

/** More than a cluster has members. */
const MAX_CACHED = 256;

export class SlotTables {
  readonly #size: number;
  /** By member, its score for each slot at weight 1. */
  readonly #scores = new Map<string, Float32Array>();

  constructor(size: number) {
    this.#size = size;
  }

  /** For each slot, an index into `nodes`. */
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
