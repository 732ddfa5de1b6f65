/** Resets a connection, so that the peer knows that it was aborted. */
import type { Socket } from 'node:net';

/**
 * A socket that is in the middle of its shutdown is only destroyed. If Node were asked to reset it,
 * Node would report the socket as closed but leak the connection, and the process could no longer
 * exit.
 */
export function reset(socket: Socket): void {
  if (socket.writableEnded && !socket.writableFinished) socket.destroy();
  else socket.resetAndDestroy();
}
