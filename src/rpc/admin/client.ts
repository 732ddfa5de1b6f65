/**
 * The way to this host's agent, over its local socket: what nearly every command uses. gRPC takes
 * longer to load than all the rest of an answer, so it is loaded where an agent is there.
 */
import { lstatSync } from 'node:fs';
import { connect } from 'node:net';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { type AdminConnection, type AdminOptions, agentDown } from './connection.ts';

export { type AdminConnection, type AdminOptions, agentDown };

/**
 * Connects to the agent of this host.
 *
 * @throws OperatingError `agent-down`, `permission-denied`; each operation also `timeout` and what
 *   the agent says
 */
export async function connectAdmin(options: AdminOptions): Promise<AdminConnection> {
  await knock(options.socketPath);
  const { adminCalls } = await import('./calls.ts');
  return adminCalls(options);
}

/** Finds out what gRPC would only tell as text: whether anybody listens, and lets us in. */
function knock(socketPath: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = connect({ path: socketPath });
    socket.once('connect', () => {
      socket.destroy();
      resolve();
    });
    socket.once('error', (error) => reject(connectError(error, socketPath)));
  });
}

/** For whoever is neither root nor in the group that the socket is given to. */
export const rightsHint =
  'repeat it with `sudo`; for read-only access, join the group holdfast (`sudo usermod -aG ' +
  'holdfast $USER`) and log in again';

/** Whether the socket was given to a group; without one, root alone may use it. */
function hasGroup(socketPath: string): boolean {
  try {
    return (lstatSync(socketPath).mode & 0o060) !== 0;
  } catch {
    return false;
  }
}

function connectError(error: Error, socketPath: string): OperatingError {
  const code = errorCode(error);
  if (code === 'EACCES' || code === 'EPERM') {
    return new OperatingError({
      code: 'permission-denied',
      message: 'permission denied to connect to the agent',
      hint: hasGroup(socketPath) ? rightsHint : 'repeat it with `sudo`',
      facts: { socketPath },
      cause: error,
    });
  }
  // Its queue of connections is full: somebody is there, and takes none.
  if (code === 'EAGAIN') {
    return new OperatingError({
      code: 'timeout',
      message: `the agent is not accepting connections (${socketPath})`,
      hint: 'see `journalctl -u holdfast`',
      facts: { socketPath },
      cause: error,
    });
  }
  return agentDown(socketPath, error);
}
