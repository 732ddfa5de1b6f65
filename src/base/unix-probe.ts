/** Finds out whether a program listens on a Unix socket. */
import { connect } from 'node:net';

/** Connects and disconnects at once. Resolves with null if that works, and else with the error. */
export function probeUnixSocket(path: string): Promise<Error | null> {
  return new Promise((resolve) => {
    const socket = connect({ path });
    socket.once('connect', () => {
      socket.destroy();
      resolve(null);
    });
    socket.once('error', resolve);
  });
}
