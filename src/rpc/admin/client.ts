/**
 * The client of the local agent's Unix socket, used by nearly every command. Loading gRPC takes
 * longer than the rest of a command, so it is loaded only if an agent is listening.
 */

import { lstatSync } from 'node:fs';
import { agentHints } from '../../base/agent-hints.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { probeUnixSocket } from '../../base/unix-probe.ts';
import { type AdminConnection, type AdminOptions, agentDown } from './connection.ts';

export { type AdminConnection, type AdminOptions, agentDown };

/**
 * Connects to the agent of this host.
 *
 * @throws OperatingError `agent-down`, `permission-denied`; each operation also `timeout` and the
 *   agent's errors
 */
export async function connectAdmin(options: AdminOptions): Promise<AdminConnection> {
  // A plain connection gives an error code if the socket is not listening or not accessible,
  // whereas gRPC describes these failures only in text.
  const error = await probeUnixSocket(options.socketPath);
  if (error !== null) throw connectError(error, options.socketPath);
  const { adminCalls } = await import('./calls.ts');
  return adminCalls(options);
}

/** For users who are neither root nor in the socket's group. */
export const rightsHint =
  'repeat it with `sudo`; for read-only access, join the group holdfast (`sudo usermod -aG ' +
  'holdfast $USER`) and log in again';

/** Whether the socket grants group access. Otherwise only root may use it. */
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
      cause: error,
    });
  }
  // EAGAIN means that the accept queue is full: the agent runs, but does not accept connections.
  if (code === 'EAGAIN') {
    return new OperatingError({
      code: 'timeout',
      message: `the agent is not accepting connections (${socketPath})`,
      ...agentHints.readLog,
      cause: error,
    });
  }
  return agentDown(socketPath, error);
}
