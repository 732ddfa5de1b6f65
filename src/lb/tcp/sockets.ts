/**
 * Stream sockets as raw descriptors, with no object, buffer or callback per connection. Calls
 * return a negated errno(3) instead of throwing, because most errors are routine (EAGAIN) and the
 * rest affect only one connection.
 *
 * In measurements, this had ten times the connection rate and twice the request rate of Node's
 * streams, and took under 1 KB per idle connection.
 */
import type { Millis } from '../../base/clock.ts';

/** An open descriptor. */
export type Fd = number;
/** A count of bytes, a descriptor or 0; below 0 a negated errno. */
export type Result = number;
/** An address with its port, in the kernel's format (struct sockaddr_in or sockaddr_in6). */
export type SocketAddress = Uint8Array;

/** EAGAIN: a read, write or accept would block. */
export const WOULD_BLOCK = -11;

/** Listening sockets. */
export interface ListenerSockets {
  /**
   * Binds `port` (0: any) on every address of this host, IPv6 and IPv4, without listening, so
   * clients are refused.
   *
   * @throws OperatingError `port-in-use`, `kernel-refused`
   */
  claim(port: number): { readonly fd: Fd; readonly port: number };
  /** Opens a second socket on a claimed port, and listens on it. */
  listen(port: number): Fd;
  /** Stops listening immediately, even if another thread closes the descriptor later. */
  refuse(listener: Fd): void;
  close(fd: Fd): void;
}

/** The event bits that {@link Poller.wait} reports. */
export const Readiness = {
  readable: 1,
  writable: 4,
  /** The connection failed or was reset; {@link StreamSockets.failure} returns the error. */
  failed: 8,
  /** Both directions are closed. */
  over: 16,
  /** The peer has sent a FIN, possibly after unread data. */
  ended: 0x2000,
} as const;

/** Waits for many descriptors at once (epoll(7), edge-triggered). */
export interface Poller {
  /**
   * Reports each change of `fd` until it is closed. Each event carries `tag`, because descriptor
   * numbers are reused immediately and events for the old socket may still be pending.
   */
  watch(fd: Fd, tag: number): void;
  /** Like {@link watch}, but level-triggered. */
  watchListener(fd: Fd, tag: number): void;
  forget(fd: Fd): void;
  /** Calls `onEvent` for each event; waits `maxMs` at most for the first. */
  wait(maxMs: Millis, onEvent: (fd: Fd, tag: number, readiness: number) => void): void;
  close(): void;
}

/** A kernel buffer that moves bytes between sockets without copying to user space (splice(2)). */
export interface Pipe {
  /** The number of buffered bytes. */
  readonly held: number;
  /** Reads as much as fits from `from`; returns the byte count. */
  fill(from: Fd): Result;
  /** Writes to `to`; returns the byte count. */
  drain(to: Fd): Result;
  /** Discards any buffered data. */
  close(): void;
}

/** Non-blocking sockets with half-close support and TCP keepalive. */
export interface StreamSockets {
  createPoller(): Poller;
  /** Null if the host cannot allocate another pipe. */
  createPipe(): Pipe | null;
  addressOf(address: string, port: number): SocketAddress;
  accept(listener: Fd): Result;
  /** Starts connecting to `to`. The socket later becomes writable or fails. */
  connect(to: SocketAddress): Result;
  /** Returns and clears the socket's pending errno; 0 if there is none. */
  failure(fd: Fd): number;
  /** The name of an errno, such as `ECONNREFUSED`. */
  nameOf(errno: number): string;
  /** The address of the other side, without its port; empty where it is gone. */
  peerAddress(fd: Fd): string;
  /** The port of the other side; 0 if it has disconnected. */
  peerPort(fd: Fd): number;
  /** The time since the peer last sent anything; infinite if it has closed its side or is gone. */
  silentMs(fd: Fd): Millis;
  receive(fd: Fd, into: Uint8Array): Result;
  /** Sends the first `length` of `bytes`; returns how many were written. */
  send(fd: Fd, bytes: Uint8Array, length: number): Result;
  /** Sends a FIN. The other direction stays open. */
  endWriting(fd: Fd): void;
  /** Closes gracefully: sent data is still delivered. */
  close(fd: Fd): void;
  /** Aborts the connection: the peer sees a reset. */
  reset(fd: Fd): void;
}
