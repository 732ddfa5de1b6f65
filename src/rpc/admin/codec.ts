/** Encodes and decodes the requests and replies of admin operations, as operations.ts defines. */
import { AdminService, Document } from '../../../proto/gen/admin.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Work } from '../../base/slices.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import {
  type Codec,
  type OperationArgs,
  type OperationName,
  type OperationResult,
  operations,
} from './operations.ts';

/** One operation as bytes. Reading throws `bad-request` for a message that cannot be decoded. */
export interface WireOperation<Args, Result> {
  readonly path: string;
  readonly writeRequest: (args: Args) => Uint8Array;
  readonly readRequest: (bytes: Uint8Array) => Args;
  readonly writeReply: (result: Result) => Uint8Array;
  readonly readReply: (bytes: Uint8Array) => Result;
}

/**
 * The generated code for one gRPC method. Its messages can be `unknown` here, because the type of
 * the `operations` table already checks that each codec fits its method.
 */
interface Method {
  readonly path: string;
  requestSerialize(message: unknown): Uint8Array;
  requestDeserialize(bytes: Uint8Array): unknown;
  responseSerialize(message: unknown): Uint8Array;
  responseDeserialize(bytes: Uint8Array): unknown;
}

export function wireOf<K extends OperationName>(
  name: K,
): WireOperation<OperationArgs<K>, OperationResult<K>> {
  const method: Method = AdminService[name];
  const request = operations[name].request as Codec<OperationArgs<K>, unknown>;
  const reply = operations[name].reply as Codec<OperationResult<K>, unknown>;
  return {
    path: method.path,
    writeRequest: (args) => method.requestSerialize(request.write(args)),
    readRequest: (bytes) => read(() => request.read(method.requestDeserialize(bytes))),
    writeReply: (result) => method.responseSerialize(reply.write(result)),
    readReply: (bytes) => read(() => reply.read(method.responseDeserialize(bytes))),
  };
}

function read<T>(decode: () => T): T {
  try {
    return decode();
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    throw new OperatingError({
      code: 'bad-request',
      message: 'the peer sent a message that this version cannot decode',
      hint: 'check that both run the same version of holdfast',
      cause: error,
    });
  }
}

/**
 * Encodes the reply to `status` in small steps, between which other work can run. The reply lists
 * every backend, and so can have several megabytes.
 */
export function* writingStatus(document: StatusDocument): Work<Uint8Array> {
  const parts: Uint8Array[] = [];
  const add = (text: string): unknown => parts.push(Buffer.from(text));
  for (const [key, value] of Object.entries(document)) {
    if (value === undefined) continue;
    add(`${parts.length === 0 ? '{' : ','}${JSON.stringify(key)}:`);
    if (!Array.isArray(value) || value.length === 0) {
      add(JSON.stringify(value));
      continue;
    }
    for (const [at, item] of value.entries()) {
      add(`${at === 0 ? '[' : ','}${JSON.stringify(item)}`);
      yield;
    }
    add(']');
  }
  add('}');
  const json = Buffer.concat(parts);
  yield;
  const reply = Document.encode({ json }).finish();
  yield;
  return reply;
}
