/**
 * Splits snapshots into chunks and reassembles them. The receiver buffers no more than the size
 * that the snapshot's header declares, and that size has a limit. A snapshot is identified by its
 * log position, size and checksum, so any sender with the same snapshot can resume an interrupted
 * transfer.
 */
import { createHash, type Hash } from 'node:crypto';
import { SnapshotChunk, type SnapshotHeader } from '../../../proto/gen/raft.ts';
import type { InstallSnapshot } from '../../raft/message.ts';
import type { MemberConfig } from '../../raft/types.ts';
import {
  MAX_CONFIG_MEMBERS,
  MAX_ID_CHARS,
  MAX_SNAPSHOT_BYTES,
  MESSAGE_FORMAT_VERSION,
  SNAPSHOT_CHUNK_BYTES,
} from '../limits.ts';
import type { Invalid, Route } from './codec.ts';

/** A partial snapshot from an interrupted transfer. */
export interface Unfinished {
  readonly header: SnapshotHeader;
  readonly data: Uint8Array;
  readonly received: number;
  /** The running hash of the bytes received so far. */
  readonly hash: Hash;
}

/**
 * The offer with which a receiver tells the sender where to resume. It has the partial snapshot's
 * log position, size and checksum, and the number of bytes received.
 */
export function offerText({ header, received }: Unfinished): string {
  return `${identityOf(header)}/${received}`;
}

/** How many bytes of this snapshot the receiver already has, according to its {@link offerText}. */
export function offeredBytes(
  offer: string,
  message: InstallSnapshot,
  checksum: Uint8Array,
): number {
  const { meta, data } = message.snapshot;
  const header = { snapshotIndex: meta.index, snapshotTerm: meta.term, totalBytes: data.length };
  const prefix = `${identityOf({ ...header, checksum })}/`;
  if (!offer.startsWith(prefix)) return 0;
  const received = Number(offer.slice(prefix.length));
  return Number.isSafeInteger(received) && received > 0 && received <= data.length ? received : 0;
}

type Identity = 'snapshotIndex' | 'snapshotTerm' | 'totalBytes' | 'checksum';

function identityOf(header: Pick<SnapshotHeader, Identity>): string {
  const { snapshotIndex, snapshotTerm, totalBytes, checksum } = header;
  return `${snapshotIndex}/${snapshotTerm}/${totalBytes}/${Buffer.from(checksum).toString('hex')}`;
}

/**
 * The chunks of one snapshot from byte `from` on, in order; encoded one by one, as they are sent.
 *
 * @param checksum SHA-256 of its data
 */
export function* snapshotChunks(
  message: InstallSnapshot,
  checksum: Uint8Array,
  from = 0,
): Generator<Uint8Array> {
  const { meta, data } = message.snapshot;
  const header: SnapshotHeader = {
    from: message.from,
    to: message.to,
    term: message.term,
    snapshotIndex: meta.index,
    snapshotTerm: meta.term,
    config: {
      voters: [...meta.config.voters],
      votersOutgoing: [...meta.config.votersOutgoing],
      learners: [...meta.config.learners],
      learnersNext: [...meta.config.learnersNext],
      autoLeave: meta.config.autoLeave,
    },
    totalBytes: data.length,
    checksum,
  };
  let offset = from;
  do {
    const part = data.subarray(offset, offset + SNAPSHOT_CHUNK_BYTES);
    yield SnapshotChunk.encode({
      formatVersion: MESSAGE_FORMAT_VERSION,
      offset,
      data: part,
      header: offset === from ? header : undefined,
    }).finish();
    offset += part.length;
  } while (offset < data.length);
}

/**
 * Collects the chunks that arrive in one gRPC call, which may continue an earlier, interrupted
 * transfer.
 */
export class SnapshotAssembler {
  readonly #route: Route;
  readonly #earlier: Unfinished | null;
  #header: SnapshotHeader | null = null;
  #data: Uint8Array = new Uint8Array(0);
  #received = 0;
  #hash = createHash('sha256');

  constructor(route: Route, earlier: Unfinished | null = null) {
    this.#route = route;
    this.#earlier = earlier;
  }

  /** The partial snapshot to keep if the call ends now, or null. */
  get unfinished(): Unfinished | null {
    const header = this.#header;
    if (header === null) return this.#earlier;
    if (header.checksum.length === 0) return null;
    return { header, data: this.#data, received: this.#received, hash: this.#hash };
  }

  /** Returns the message after the last chunk, null before it, or why the chunk is invalid. */
  add(bytes: Uint8Array): InstallSnapshot | Invalid | null {
    const chunk = decodeChunk(bytes);
    if ('invalid' in chunk) return chunk;
    if (this.#header === null) {
      const refusal = checkHeader(chunk.header, this.#route);
      if (refusal !== null) return refusal;
      if (chunk.header !== undefined) this.#begin(chunk.header, chunk.offset);
    } else if (chunk.header !== undefined) {
      return { invalid: 'second-header' };
    }
    if (chunk.offset !== this.#received) return { invalid: 'bad-offset' };
    if (this.#received + chunk.data.length > this.#data.length) return { invalid: 'too-long' };
    this.#data.set(chunk.data, this.#received);
    this.#hash.update(chunk.data);
    this.#received += chunk.data.length;
    return this.#received === this.#data.length ? this.#whole() : null;
  }

  #begin(header: SnapshotHeader, offset: number): void {
    const earlier = this.#earlier;
    this.#header = header;
    if (offset > 0 && earlier !== null && identityOf(earlier.header) === identityOf(header)) {
      this.#data = earlier.data;
      this.#hash = earlier.hash;
      this.#received = earlier.received;
    } else {
      this.#data = new Uint8Array(header.totalBytes);
    }
  }

  #whole(): InstallSnapshot | Invalid {
    const header = this.#header;
    if (header?.config === undefined) return { invalid: 'no-header' };
    const { checksum } = header;
    if (checksum.length > 0 && !this.#hash.copy().digest().equals(checksum)) {
      return { invalid: 'bad-checksum' };
    }
    return {
      type: 'snapshot',
      from: header.from,
      to: header.to,
      term: header.term,
      snapshot: {
        meta: {
          index: header.snapshotIndex,
          term: header.snapshotTerm,
          config: header.config,
        },
        data: this.#data,
      },
    };
  }
}

function decodeChunk(bytes: Uint8Array): SnapshotChunk | Invalid {
  let chunk: SnapshotChunk;
  try {
    chunk = SnapshotChunk.decode(bytes);
  } catch {
    return { invalid: 'malformed' };
  }
  if (chunk.formatVersion > MESSAGE_FORMAT_VERSION) return { invalid: 'newer-version' };
  return chunk.formatVersion < 1 ? { invalid: 'malformed' } : chunk;
}

function checkHeader(header: SnapshotHeader | undefined, route: Route): Invalid | null {
  if (header === undefined || header.config === undefined) return { invalid: 'no-header' };
  if (header.from !== route.from || header.from === route.to) return { invalid: 'wrong-sender' };
  if (header.to !== route.to) return { invalid: 'wrong-receiver' };
  if (header.totalBytes > MAX_SNAPSHOT_BYTES) return { invalid: 'too-long' };
  if (header.snapshotTerm > header.term) return { invalid: 'bad-terms' };
  return validConfig(header.config) ? null : { invalid: 'bad-config' };
}

function validConfig(config: MemberConfig): boolean {
  const lists = [config.voters, config.votersOutgoing, config.learners, config.learnersNext];
  return lists.every(
    (ids) =>
      ids.length <= MAX_CONFIG_MEMBERS &&
      new Set(ids).size === ids.length &&
      ids.every((id) => id.length > 0 && id.length <= MAX_ID_CHARS),
  );
}
