/**
 * Weighted rendezvous hashing (Thaler and Ravishankar 1998; weights as -w / ln h). It distributes
 * numbered slots over candidates, such as servers: each slot goes to the candidate with the highest
 * score for it. When a candidate is removed, its slots are shared among the remaining candidates,
 * and no other slot moves. Every host computes the same scores.
 */

/** @param seed the {@link hashOf} of the candidate's key */
export function scoreOf(seed: number, slot: number, weight: number): number {
  const chance = (mixed(seed ^ Math.imul(slot + 1, 0x9e3779b1)) + 0.5) / 2 ** 32;
  return -weight / Math.log(chance);
}

/** FNV-1a. */
export function hashOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < text.length; i++) {
    hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193);
  }
  return mixed(hash);
}

/** MurmurHash3's finalizer. Each of the result's 32 bits depends on every bit of the input. */
function mixed(bits: number): number {
  let hash = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return (hash ^ (hash >>> 16)) >>> 0;
}
