/**
 * Takes a connection out of this thread's event loop, so that another thread can use it. Node.js
 * itself can pass a socket only to another process.
 */
import type { Socket } from 'node:net';
import { controlFd } from '../libc.ts';
import { socketDescriptor } from '../process/peer-cred.ts';

/** fcntl.h */
const F_DUPFD_CLOEXEC = 1030;

/** Destroys `socket` and returns a descriptor for its connection; null if that is not possible. */
export function detachDescriptor(socket: Socket): number | null {
  const fd = socketDescriptor(socket);
  const copy = fd === null ? -1 : controlFd(fd, F_DUPFD_CLOEXEC, 0);
  socket.destroy();
  return copy < 0 ? null : copy;
}
