/**
 * Defines the three gRPC streams of raft.proto, with their messages left as bytes. codec.ts decodes
 * them later. If gRPC decoded them, an invalid message would end the whole stream, instead of just
 * being counted and dropped.
 */
import { RaftService } from '../../../proto/gen/raft.ts';
import type { MessageClass } from './codec.ts';

export function sameBytes(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** The definition of a unary gRPC method, without its path, whose messages are left as bytes. */
export const rawMethod = {
  requestStream: false,
  responseStream: false,
  requestSerialize: sameBytes,
  requestDeserialize: (bytes: Buffer): Uint8Array => bytes,
  responseSerialize: sameBytes,
  responseDeserialize: (bytes: Buffer): Uint8Array => bytes,
} as const;

export const raftService = {
  log: { ...rawMethod, requestStream: true, path: RaftService.log.path },
  snapshot: { ...rawMethod, requestStream: true, path: RaftService.snapshot.path },
} as const satisfies Record<Exclude<MessageClass, 'control'>, unknown>;

/** The answer to every stream: an empty message. */
export const emptyAnswer = new Uint8Array(0);

/** The metadata key of a node's advertised address, for peers that do not know it yet. */
export const addressKey = 'holdfast-address';

/** The metadata key with which a receiver reports a partially received snapshot. */
export const unfinishedKey = 'holdfast-unfinished';
