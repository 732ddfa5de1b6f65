/**
 * The appends sent to one follower and not yet acknowledged, limited in number and in bytes. The
 * message that crosses the byte limit is still admitted, so one large entry cannot stall the log.
 */
import { assert } from '../../base/assert.ts';
import type { Index } from '../types.ts';

export class Inflights {
  readonly #maxMessages: number;
  readonly #maxBytes: number;
  #messages: { readonly lastIndex: Index; readonly bytes: number }[] = [];

  /** `maxBytes` 0 means that only the number of messages is limited. */
  constructor(maxMessages: number, maxBytes: number) {
    assert(maxMessages > 0, 'a window of no messages cannot replicate');
    this.#maxMessages = maxMessages;
    this.#maxBytes = maxBytes === 0 ? Number.POSITIVE_INFINITY : maxBytes;
  }

  get count(): number {
    return this.#messages.length;
  }

  get bytes(): number {
    return this.#messages.reduce((sum, { bytes }) => sum + bytes, 0);
  }

  get full(): boolean {
    return this.count >= this.#maxMessages || this.bytes >= this.#maxBytes;
  }

  add(lastIndex: Index, bytes: number): void {
    assert(!this.full, 'an append was sent into a full window');
    this.#messages.push({ lastIndex, bytes });
  }

  /** Drops the messages that an acknowledgement of `index` covers. */
  freeThrough(index: Index): void {
    this.#messages = this.#messages.filter(({ lastIndex }) => lastIndex > index);
  }

  reset(): void {
    this.#messages = [];
  }
}
