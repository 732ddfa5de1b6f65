/**
 * The protocol between the standby threads of two members. A standby thread sends and answers
 * heartbeats while the main thread is stalled.
 *
 * These connections use the same port as all others between members, so the main thread accepts
 * them. It must pass them on before the TLS handshake, because a TLS session cannot move between
 * threads. The client therefore first sends one byte, the preamble. On seeing that byte, the
 * listener passes the connection to its standby thread, which sends the same byte back.
 */
import type { StandbyMessage } from '../../cluster/standby/renewer.ts';
import type { NodeId } from '../../raft/types.ts';

/** No TLS record begins with this byte, so the listener can tell it from a handshake. */
export const standbyPreamble: Uint8Array = Uint8Array.of(0x53);

const types = ['standby-heartbeat', 'standby-ack'] as const;
/** A message is one byte for the type, followed by these fields as big-endian doubles. */
const fields = ['term', 'mandateId', 'round', 'promiseMs'] as const;
const MESSAGE_BYTES = 1 + 8 * fields.length;

export function encodeStandby(message: StandbyMessage): Buffer {
  const bytes = Buffer.alloc(MESSAGE_BYTES);
  bytes[0] = types.indexOf(message.type);
  for (const [at, field] of fields.entries()) bytes.writeDoubleBE(message[field], 1 + 8 * at);
  return bytes;
}

/**
 * Decodes a message, or returns null if it is invalid. The message does not name its sender, so the
 * caller takes `from` from the connection's certificate.
 */
export function decodeStandby(bytes: Buffer, from: NodeId, to: NodeId): StandbyMessage | null {
  const type = types[bytes[0] ?? -1];
  if (type === undefined || bytes.length !== MESSAGE_BYTES) return null;
  const values = fields.map((_, at) => bytes.readDoubleBE(1 + 8 * at));
  if (!values.every((value) => value >= 0 && value <= Number.MAX_SAFE_INTEGER)) return null;
  const [term = 0, mandateId = 0, round = 0, promiseMs = 0] = values;
  if (![term, mandateId, round].every(Number.isInteger)) return null;
  return { type, from, to, term, mandateId, round, promiseMs };
}
