/** The interface of an outbound stream, independent of its protocol. */
import type { Metadata } from '@grpc/grpc-js';
import type { ExpectedMember } from '../tls/client.ts';
import type { MessageClass } from './codec.ts';

export interface DialOptions extends ExpectedMember {
  readonly kind: MessageClass;
  /** `host:port` at which the peer can reach us. */
  readonly advertise: string;
  /**
   * Set if the previous attempt to connect got no response. This attempt then first checks that the
   * peer's host accepts a TCP connection, and gives up early if the host does not do so quickly.
   */
  readonly preflight: boolean;
  /** The peer has accepted the stream, with these headers. */
  readonly onOpen: (metadata: Metadata) => void;
  /** Called once, with null if the peer ended the stream cleanly. */
  readonly onEnd: (error: Error | null) => void;
}

export interface DialedStream {
  /** @param onTaken called when the connection has accepted the bytes and can take more */
  write(bytes: Uint8Array, onTaken: () => void): void;
  /** Ends the stream gracefully, and calls `onEnded` once the peer has received everything. */
  end(onEnded?: () => void): void;
  /** Aborts the stream. No further callbacks occur. */
  abandon(): void;
}
