/**
 * Transports operating errors over gRPC. Code, message, hint and facts travel unchanged in one JSON
 * trailer; the gRPC status is set for third-party tools. Any other error is a bug in the server,
 * and arrives as `internal`.
 */

import { Metadata, type ServiceError, type StatusObject, status } from '@grpc/grpc-js';
import { agentHints } from '../base/agent-hints.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import { isRecord, parseJson } from '../base/json.ts';
import { MAX_ERROR_BYTES } from './limits.ts';

const errorKey = 'holdfast-error-bin';
const MAX_DETAILS_CHARS = 512;

/** Converts an error into the status that a gRPC handler passes to its callback. */
export function toStatus(error: unknown): Partial<StatusObject> {
  const { code, message, hint, facts } = asOperating(error);
  const metadata = new Metadata();
  metadata.set(errorKey, pack({ code, message, hint, facts }));
  return { code: statusOf(code), details: message.slice(0, MAX_DETAILS_CHARS), metadata };
}

/** The operating error of a failed call; null if the server sent none. */
export function fromStatus(error: ServiceError): OperatingError | null {
  const [bytes] = error.metadata?.get(errorKey) ?? [];
  if (!Buffer.isBuffer(bytes)) return null;
  const parsed = parseJson(bytes.toString('utf8'));
  if (!isRecord(parsed)) return null;
  const { code, message, hint, facts } = parsed;
  if (typeof code !== 'string' || typeof message !== 'string') return null;
  return new OperatingError({
    code,
    message,
    ...(typeof hint === 'string' ? { hint } : {}),
    ...(code === 'internal' && { podHint: agentHints.readLog.podHint }),
    ...(isRecord(facts) && { facts }),
  });
}

function asOperating(error: unknown): OperatingError {
  if (error instanceof OperatingError) return error;
  return new OperatingError({
    code: 'internal',
    message: `the request failed in the agent: ${describeError(error)}`,
    ...agentHints.readLog,
  });
}

function statusOf(code: string): status {
  if (code === 'permission-denied') return status.PERMISSION_DENIED;
  return code === 'internal' ? status.INTERNAL : status.FAILED_PRECONDITION;
}

/** Fits the error into a trailer by dropping the facts first, then truncating the message. */
function pack(error: Pick<OperatingError, 'code' | 'message' | 'hint' | 'facts'>): Buffer {
  const whole = Buffer.from(JSON.stringify(error));
  if (whole.length <= MAX_ERROR_BYTES) return whole;
  const bare = Buffer.from(JSON.stringify({ ...error, facts: {} }));
  if (bare.length <= MAX_ERROR_BYTES) return bare;
  const message = `${error.message.slice(0, MAX_DETAILS_CHARS)}…`;
  const hint = error.hint?.slice(0, MAX_DETAILS_CHARS);
  return Buffer.from(JSON.stringify({ code: error.code, message, hint }));
}
