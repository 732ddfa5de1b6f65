/** A unary gRPC call on raw bytes, with a timeout on the injected clock. */
import { type Client, Metadata, type ServiceError, status } from '@grpc/grpc-js';
import type { Clock, Millis } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { fromStatus } from './operating-errors.ts';
import { sameBytes } from './raft/service.ts';

/** Marks a forwarded request, which the receiver must not forward again. */
export const forwardedKey = 'holdfast-forwarded';

/**
 * A host that was started from a copy of a member's data directory sets this metadata key, to tell
 * the receiver that it is a copy. The value has that host's addresses.
 */
export const copyKey = 'holdfast-copy';

export interface UnaryCall {
  readonly client: Client;
  readonly path: string;
  readonly request: Uint8Array;
  readonly clock: Clock;
  readonly timeoutMs: Millis;
  readonly forwarded?: boolean;
  /** The caller's addresses if it is a copy of a member; see {@link copyKey}. */
  readonly copy?: string | null;
  /** Converts a gRPC error into one that an operator can act on. */
  readonly explain: (error: ServiceError) => OperatingError;
}

/** @throws OperatingError the error that the server sent, the one from `explain`, or `timeout` */
export function callUnary(options: UnaryCall): Promise<Uint8Array> {
  const metadata = new Metadata();
  if (options.forwarded === true) metadata.set(forwardedKey, '1');
  if (options.copy != null) metadata.set(copyKey, options.copy);
  return new Promise((resolve, reject) => {
    let late = false;
    const call = options.client.makeUnaryRequest(
      options.path,
      sameBytes,
      (bytes: Buffer): Uint8Array => bytes,
      options.request,
      metadata,
      (error, reply) => {
        timer.cancel();
        if (error === null && reply !== undefined) resolve(reply);
        else if (late) reject(tooLate(options));
        else reject(error === null ? noReply() : explain(error, options.explain));
      },
    );
    const timer = options.clock.after(options.timeoutMs, () => {
      late = true;
      call.cancel();
    });
  });
}

function explain(
  error: ServiceError,
  otherwise: (error: ServiceError) => OperatingError,
): OperatingError {
  const theirs = fromStatus(error);
  if (theirs !== null) return theirs;
  if (error.code === status.UNIMPLEMENTED) {
    return new OperatingError({
      code: 'not-supported',
      message: 'the node does not support this request: it runs an older version',
      hint: 'upgrade holdfast there',
      cause: error,
    });
  }
  if (error.code === status.RESOURCE_EXHAUSTED) {
    return new OperatingError({
      code: 'too-large',
      message: `the request or its response is too large (${error.details})`,
      cause: error,
    });
  }
  return otherwise(error);
}

function tooLate(options: UnaryCall): OperatingError {
  return new OperatingError({
    code: 'timeout',
    message: `no answer within ${options.timeoutMs} ms; whether it was done is unknown`,
    hint: 'see `holdfast status`, then try again',
  });
}

function noReply(): OperatingError {
  return new OperatingError({ code: 'internal', message: 'the answer was empty' });
}
