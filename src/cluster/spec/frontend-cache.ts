/**
 * Remembers the encodings of frontends. Raft encodes and decodes a whole spec within one turn of
 * the event loop, which blocks the agent meanwhile. With this cache, only new or changed frontends
 * add to that time.
 */
import { mapping, type Work } from '../../base/slices.ts';
import { MAX_FRONTENDS } from './defaults.ts';
import type { FrontendSpec } from './spec.ts';

const PREPARED_MAX = 4 * MAX_FRONTENDS;

export interface FrontendCodec {
  readonly encode: (frontend: FrontendSpec) => Uint8Array;
  readonly decode: (bytes: Uint8Array) => FrontendSpec;
}

export class FrontendCache {
  readonly #codec: FrontendCodec;
  /** Bytes are kept as latin1 strings, which can be map keys. */
  readonly #encoded = new WeakMap<FrontendSpec, string>();
  /** The frontends of the spec that was decoded last, by their encoding. */
  #decoded = new Map<string, FrontendSpec>();
  /** The frontends of specs that are being proposed and are not applied yet, by their encoding. */
  readonly #prepared = new Map<string, FrontendSpec>();

  constructor(codec: FrontendCodec) {
    this.#codec = codec;
  }

  encode(frontends: readonly FrontendSpec[]): Uint8Array[] {
    return frontends.map((frontend) => Buffer.from(this.#encode(frontend), 'latin1'));
  }

  decode(messages: readonly Uint8Array[]): FrontendSpec[] {
    const entries = messages.map(textOf).map((text) => [text, this.#decode(text)] as const);
    this.#decoded = new Map(entries);
    for (const [text] of entries) this.#prepared.delete(text);
    return entries.map(([, frontend]) => frontend);
  }

  /**
   * Encodes and decodes the frontends in small steps before their spec is proposed, so that Raft
   * later finds them in the cache.
   */
  *prepare(frontends: readonly FrontendSpec[]): Work {
    yield* mapping(frontends, (frontend) => this.#prepare(this.#encode(frontend)));
  }

  #prepare(text: string): void {
    // A spec that is never committed leaves its frontends in the map, so drop the oldest ones.
    for (const oldest of this.#prepared.keys()) {
      if (this.#prepared.size < PREPARED_MAX) break;
      this.#prepared.delete(oldest);
    }
    this.#prepared.set(text, this.#decode(text));
  }

  #encode(frontend: FrontendSpec): string {
    const text = this.#encoded.get(frontend) ?? textOf(this.#codec.encode(frontend));
    this.#encoded.set(frontend, text);
    return text;
  }

  #decode(text: string): FrontendSpec {
    const known = this.#decoded.get(text) ?? this.#prepared.get(text);
    if (known !== undefined) return known;
    const frontend = this.#codec.decode(Buffer.from(text, 'latin1'));
    this.#encoded.set(frontend, text);
    return frontend;
  }
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('latin1');
}
