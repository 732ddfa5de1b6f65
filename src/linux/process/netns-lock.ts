/**
 * A lock that allows only one agent in each network namespace. It is an abstract Unix socket, which
 * is local to the namespace and disappears with its process.
 *
 * Any user can bind an abstract name, and could otherwise keep the agent from starting. So a socket
 * counts as a lock only if root or the caller's own user owns it. The lock normally has a fixed
 * name. If another user has taken that name, a random suffix is added.
 * Each process binds its socket first and then looks for other lock sockets, so if two agents start
 * at once, at least one sees the other.
 */

import { fchownSync, readFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { agentHints } from '../../base/agent-hints.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { KernelError } from '../libc.ts';
import { listBoundUnixSockets } from '../netlink/unix-diag.ts';
import { socketDescriptor } from './peer-cred.ts';

const NAME = 'holdfast-agent';

export interface NamespaceLock extends Disposable {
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
  const release = (): void => void server.close();
  return { release, [Symbol.dispose]: release };
}

/** Whether a process has the lock: an agent that is starting, running or stopping. */
export async function isNamespaceLocked(): Promise<boolean> {
  return countLocks() > 0;
}

async function listen(name: string): Promise<Server> {
  // Any user can connect to the socket, so a connection is closed at once.
  const server = createServer((socket) => socket.destroy());
  await new Promise<void>((resolve, reject) => {
    // The error handler stays installed after listening has begun. Without it, a later failure of
    // accept(2) would end the agent.
    server.on('error', reject).listen(`\0${name}`, resolve);
  });
  try {
    // Processes of other users respect the lock only if root owns the socket. So an agent that does
    // not run as root makes root the owner. That needs CAP_CHOWN, so an ordinary user cannot fake
    // it.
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
    // The kernel lacks unix_diag, so the sockets' owners are unknown. Count every socket with the
    // lock's name as a lock, whoever owns it, rather than risk running two agents.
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
