/**
 * One agent per network namespace. The lock is an abstract Unix socket, which is local to the
 * namespace and disappears with its process.
 *
 * Any user can bind an abstract name, so a socket counts only if root or the caller's own user owns
 * it. The lock uses the plain name, which older agents use too. If another user has taken that
 * name, the lock adds a random suffix. Each process binds first and then looks for other lock
 * sockets, so of two contenders at least one sees the other.
 */

import { fchownSync, readFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { agentHints } from '../../base/agent-hints.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { KernelError } from '../libc.ts';
import { listBoundUnixSockets } from '../netlink/unix-diag.ts';
import { socketDescriptor } from './peer-cred.ts';

const NAME = 'holdfast-agent';

export interface NamespaceLock {
  release(): void;
}

/** Takes the lock; throws `agent-running` if another process has it. */
export async function lockNamespace(): Promise<NamespaceLock> {
  const server = await listen(NAME).catch((error: unknown) => {
    if (errorCode(error) !== 'EADDRINUSE') throw error;
    if (countLocks() > 0) throw alreadyRunning(error);
    return listen(`${NAME}-${crypto.randomUUID()}`);
  });
  if (countLocks() > 1) {
    server.close();
    throw alreadyRunning();
  }
  return { release: () => void server.close() };
}

/** Whether a process has the lock: an agent that is starting, running or stopping. */
export async function isNamespaceLocked(): Promise<boolean> {
  return countLocks() > 0;
}

async function listen(name: string): Promise<Server> {
  // Older versions test the lock by connecting.
  const server = createServer((socket) => socket.destroy());
  await new Promise<void>((resolve, reject) => {
    // The handler stays: a later failure of accept(2) must not end the agent.
    server.on('error', reject).listen(`\0${name}`, resolve);
  });
  try {
    // A lock counts for other users only if root owns the socket. So an agent that is not root
    // gives the socket to root, which proves that it has CAP_CHOWN.
    fchownSync(socketDescriptor(server) ?? -1, 0, -1);
  } catch (error) {
    if (errorCode(error) !== 'EPERM') throw error;
  }
  return server.unref();
}

function countLocks(): number {
  const trusted = [0, process.geteuid?.()];
  try {
    return listBoundUnixSockets().filter(
      ({ name, uid }) => name.startsWith(`\0${NAME}`) && (uid === null || trusted.includes(uid)),
    ).length;
  } catch (error) {
    if (!(error instanceof KernelError)) throw error;
    // Without unix_diag the owners are unknown. Count every name rather than risk two agents.
    const sockets = readFileSync('/proc/thread-self/net/unix', 'latin1');
    return new Set(sockets.match(new RegExp(` @${NAME}.*`, 'g'))).size;
  }
}

function alreadyRunning(cause?: unknown): OperatingError {
  return new OperatingError({
    code: 'agent-running',
    message: 'an agent runs in this network namespace',
    ...agentHints.stop,
    cause,
  });
}
