/**
 * Sends snapshots to one peer, one at a time, each on its own connection. A chunk is written only
 * when the connection can take more, so a large snapshot neither fills memory nor delays
 * heartbeats. Interrupted transfers are resumed.
 */
import { createHash } from 'node:crypto';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { InstallSnapshot } from '../../raft/message.ts';
import { MAX_SNAPSHOT_BYTES, SNAPSHOT_CHUNK_BYTES } from '../limits.ts';
import type { DialedStream, DialOptions } from './dialed-stream.ts';
import { unfinishedKey } from './service.ts';
import { offeredBytes, snapshotChunks } from './snapshot-codec.ts';

/** Without progress for this long, the peer is considered dead. */
const STALL_TIMEOUT_MS: Millis = 5_000;

const HASHED_AT_ONCE_BYTES = 4 * SNAPSHOT_CHUNK_BYTES;

export interface SnapshotSenderOptions {
  readonly clock: Clock;
  readonly dial: (events: Pick<DialOptions, 'onOpen' | 'onEnd' | 'preflight'>) => DialedStream;
  /**
   * Reports whether a snapshot was delivered. Not called for one that a later `send` has replaced.
   */
  readonly onResult: (ok: boolean) => void;
}

export class SnapshotSender {
  readonly #options: SnapshotSenderOptions;
  #stream: DialedStream | null = null;
  /** The snapshot that is being sent. It is set as soon as `send` is called. */
  #current: InstallSnapshot | null = null;
  #timer: Timer | null = null;

  constructor(options: SnapshotSenderOptions) {
    this.#options = options;
  }

  /** Sends a snapshot, replacing any that is still in transit. */
  send(message: InstallSnapshot): void {
    this.close();
    if (message.snapshot.data.length > MAX_SNAPSHOT_BYTES) {
      this.#timer = this.#options.clock.after(0, () => this.#ended(false));
      return;
    }
    this.#current = message;
    this.#watch();
    void checksumOf(message.snapshot.data).then((checksum) => this.#dial(message, checksum));
  }

  #dial(message: InstallSnapshot, checksum: Uint8Array): void {
    if (this.#current !== message) return;
    const stream = this.#options.dial({
      preflight: false,
      onOpen: (metadata) => {
        const [offer = ''] = metadata.get(unfinishedKey);
        const from = offeredBytes(String(offer), message, checksum);
        this.#pump(stream, snapshotChunks(message, checksum, from));
      },
      onEnd: (error) => this.#ended(error === null),
    });
    this.#stream = stream;
    this.#watch();
  }

  close(): void {
    this.#current = null;
    this.#timer?.cancel();
    this.#stream?.abandon();
    this.#stream = null;
  }

  #pump(stream: DialedStream, parts: Generator<Uint8Array>): void {
    if (this.#stream !== stream) return;
    this.#watch();
    const part = parts.next();
    if (part.done === true) {
      stream.end();
      return;
    }
    stream.write(part.value, () => this.#pump(stream, parts));
  }

  #watch(): void {
    this.#timer?.cancel();
    this.#timer = this.#options.clock.after(STALL_TIMEOUT_MS, () => this.#ended(false));
  }

  #ended(ok: boolean): void {
    this.close();
    this.#options.onResult(ok);
  }
}

/** SHA-256, spread over event-loop turns so that a large snapshot does not delay a heartbeat. */
async function checksumOf(data: Uint8Array): Promise<Uint8Array> {
  const hash = createHash('sha256');
  for (let at = 0; at < data.length; at += HASHED_AT_ONCE_BYTES) {
    hash.update(data.subarray(at, at + HASHED_AT_ONCE_BYTES));
    await new Promise((resolve) => setImmediate(resolve));
  }
  return hash.digest();
}
