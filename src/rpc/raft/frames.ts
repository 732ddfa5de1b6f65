/**
 * Frames messages with a four-byte length prefix. This replaces gRPC for heartbeats, where gRPC's
 * overhead would cost more than the message itself.
 */

const HEAD_BYTES = 4;

/** Returns a single buffer, so that the frame is sent in one TLS record. */
export function frameOf(message: Uint8Array): Buffer {
  const frame = Buffer.allocUnsafe(HEAD_BYTES + message.length);
  frame.writeUInt32BE(message.length, 0);
  frame.set(message, HEAD_BYTES);
  return frame;
}

export class FrameReader {
  readonly #maxBytes: number;
  readonly #onMessage: (message: Buffer) => void;
  /** The start of a frame whose remaining bytes have not arrived yet. */
  #rest: Buffer | null = null;

  /**
   * @param onMessage receives each message as a view into the receive buffer, and must copy
   *   whatever it keeps
   */
  constructor(maxBytes: number, onMessage: (message: Buffer) => void) {
    this.#maxBytes = maxBytes;
    this.#onMessage = onMessage;
  }

  /** Parses received bytes. Stops and returns false at an oversized message. */
  push(chunk: Buffer): boolean {
    const bytes = this.#rest === null ? chunk : Buffer.concat([this.#rest, chunk]);
    this.#rest = null;
    let at = 0;
    while (bytes.length - at >= HEAD_BYTES) {
      const length = bytes.readUInt32BE(at);
      if (length > this.#maxBytes) return false;
      const end = at + HEAD_BYTES + length;
      if (end > bytes.length) break;
      this.#onMessage(bytes.subarray(at + HEAD_BYTES, end));
      at = end;
    }
    if (at < bytes.length) this.#rest = Buffer.from(bytes.subarray(at));
    return true;
  }
}
