/** Derives the fuzzer's inputs from a seed, and judges what a parser does with each. */
import { intBetween, pick, prng } from '../../src/base/prng.ts';
import { changeBytes, MAX_INPUT_BYTES, repeatPiece } from './mutations.ts';
import type { Target } from './target.ts';

/** The seed and an input's number share the 53 bits of the generator's seed. */
export const MAX_SEED = 2 ** 21 - 1;
/** A long input costs as much as hundreds of short ones. */
const LONG_INPUT_SHARE = 0.002;

export type Outcome = 'accepted' | 'refused' | { readonly undeclared: unknown };

/** An input depends only on these arguments, so it can be replayed without the inputs before it. */
export function inputOf(target: Target, seed: number, number: number): Buffer {
  const random = prng(seed * 2 ** 32 + number);
  let input: Buffer = Buffer.from(pick(random, target.samples));
  const { mutations = [changeBytes] } = target;
  for (let left = intBetween(random, 1, pick(random, [1, 3, 8])); left > 0; left--) {
    const mutate = random() < 0.9 ? pick(random, mutations) : changeBytes;
    input = mutate(input, random);
  }
  if (random() < LONG_INPUT_SHARE) input = repeatPiece(input, random);
  return input.subarray(0, MAX_INPUT_BYTES);
}

export function outcomeOf(target: Target, input: Uint8Array): Outcome {
  try {
    // A copy, because a target may correct a checksum in place.
    return target.parse(Buffer.from(input)) ? 'accepted' : 'refused';
  } catch (error) {
    return target.mayThrow?.(error) ? 'refused' : { undeclared: error };
  }
}
