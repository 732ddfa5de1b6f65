/** What the fuzzer needs to know about one parser. */
import { OperatingError } from '../../src/base/errors.ts';
import type { Prng } from '../../src/base/prng.ts';

/** Returns a changed copy of an input. */
export type Mutation = (input: Buffer, random: Prng) => Buffer;

export interface Target {
  readonly name: string;
  /** Valid inputs, from which all other inputs are derived. */
  readonly samples: readonly Uint8Array[];
  /** Changes that keep the input's syntax intact. Every target also gets changes of raw bytes. */
  readonly mutations?: readonly Mutation[];
  /** Calls the parser, and returns whether the parser has accepted the input. */
  readonly parse: (input: Buffer) => boolean;
  /** Recognizes the error that the parser declares. Without this, the parser must never throw. */
  readonly mayThrow?: (error: unknown) => boolean;
}

export function operatingError(...codes: readonly string[]): (error: unknown) => boolean {
  return (error) => error instanceof OperatingError && codes.includes(error.code);
}

export function json(value: unknown): Buffer {
  return Buffer.from(JSON.stringify(value));
}
