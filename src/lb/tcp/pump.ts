/**
 * Copies data between two sockets, driven by events. The connection is transparent: half-closes and
 * resets propagate, and idle connections stay open. Backpressure propagates too, because nothing is
 * read while earlier data is still queued.
 */
import type { PipePool } from './pipe-pool.ts';
import { type Fd, type Pipe, type Result, type StreamSockets, WOULD_BLOCK } from './sockets.ts';

/** One direction's end: a socket, and what still has to be written to it. */
export interface Side {
  readonly fd: Fd;
  /** Read from the other side and not yet taken by this socket. */
  waiting: Uint8Array | null;
  /** Queued data in a kernel pipe. At most one of this and `waiting` is set. */
  pipe: Pipe | null;
  /** The last read from this socket filled the buffer. */
  isBulky: boolean;
  /** This socket has received a FIN. */
  readEnded: boolean;
  /** This socket has been shut down for writing. */
  writeEnded: boolean;
}

export function newSide(fd: Fd): Side {
  return {
    fd,
    waiting: null,
    pipe: null,
    isBulky: false,
    readEnded: false,
    writeEnded: false,
  };
}

/** What all connections share. */
export interface PumpResources {
  readonly sockets: StreamSockets;
  /** Scratch space. */
  readonly buffer: Uint8Array;
  readonly pipes: PipePool;
}

export function isWaiting({ waiting, pipe }: Side): boolean {
  return waiting !== null || pipe !== null;
}

/** The state of the connection after a step. */
export type Progress =
  /** Waits for the next event. */
  | 'open'
  /** More data is ready, but other connections get their turn first. */
  | 'more'
  /** Both directions have ended: close the sockets. */
  | 'over'
  /** One side failed: reset the other. */
  | 'failed';

/** Bytes that one connection may move before others have their turn. */
const TURN_BYTES = 1024 * 1024;

/**
 * Forwards the available data from `from` to `to`.
 *
 * @param toTheEnd whether a FIN may follow the data. Events are edge-triggered, so data and a FIN
 *   that arrived together must be read together.
 */
export function pump(resources: PumpResources, from: Side, to: Side, toTheEnd: boolean): Progress {
  let moved = 0;
  while (!isWaiting(to) && !from.readEnded) {
    if (moved >= TURN_BYTES) return 'more';
    const pipe = from.isBulky ? resources.pipes.take() : null;
    const count = pipe === null ? copy(resources, from, to) : splice(resources, pipe, from, to);
    if (count === WOULD_BLOCK) return 'open';
    if (count < 0) return 'failed';
    if (count === 0) {
      from.readEnded = true;
      return endOf(resources.sockets, from, to);
    }
    moved += count;
    from.isBulky = count >= resources.buffer.length;
    // A read that did not fill the buffer has drained the socket, so stop until the next event. A
    // short read into a pipe proves no such thing, because many small segments can fill a pipe
    // while the socket still has data.
    if (pipe === null && !from.isBulky && !toTheEnd) return 'open';
  }
  return 'open';
}

/** Returns the bytes read, 0 at the end of the stream, or an error of either side. */
function copy({ sockets, buffer }: PumpResources, from: Side, to: Side): Result {
  const count = sockets.receive(from.fd, buffer);
  if (count <= 0) return count;
  const sent = sockets.send(to.fd, buffer, count);
  if (sent < 0 && sent !== WOULD_BLOCK) return sent;
  if (sent < count) to.waiting = buffer.slice(Math.max(0, sent), count);
  return count;
}

/** Like {@link copy}, but zero-copy through a pipe. */
function splice({ pipes }: PumpResources, pipe: Pipe, from: Side, to: Side): Result {
  const count = pipe.fill(from.fd);
  const sent = count > 0 ? pipe.drain(to.fd) : 0;
  const isOver = sent < 0 && sent !== WOULD_BLOCK;
  if (pipe.held > 0 && !isOver) to.pipe = pipe;
  else pipes.giveBack(pipe);
  return isOver ? sent : count;
}

/** Writes the data queued for `to`, then resumes reading `from`. */
export function flush(resources: PumpResources, from: Side, to: Side): Progress {
  if (!isWaiting(to)) return 'open';
  const sent = write(resources, to);
  if (sent < 0 && sent !== WOULD_BLOCK) return 'failed';
  if (isWaiting(to)) return 'open';
  return from.readEnded ? endOf(resources.sockets, from, to) : pump(resources, from, to, true);
}

function write({ sockets, pipes }: PumpResources, to: Side): Result {
  if (to.pipe !== null) {
    const sent = to.pipe.drain(to.fd);
    if (to.pipe.held === 0) release(pipes, to);
    return sent;
  }
  const { waiting } = to;
  if (waiting === null) return 0;
  const sent = sockets.send(to.fd, waiting, waiting.length);
  if (sent > 0) to.waiting = sent < waiting.length ? waiting.subarray(sent) : null;
  return sent;
}

/** Discards the data in this side's pipe. */
export function release(pipes: PipePool, side: Side): void {
  if (side.pipe !== null) pipes.giveBack(side.pipe);
  side.pipe = null;
}

/** `from` has ended, and all its data has been written to `to`. */
function endOf(sockets: StreamSockets, from: Side, to: Side): Progress {
  if (!to.writeEnded) {
    to.writeEnded = true;
    // If the other direction has ended too, closing the socket sends the FIN.
    if (!to.readEnded || isWaiting(from)) sockets.endWriting(to.fd);
  }
  const isOver = from.readEnded && to.readEnded && !isWaiting(from) && !isWaiting(to);
  return isOver ? 'over' : 'open';
}
