/**
 * The admin service on the Unix socket, authorized by peer credentials. Root and the agent's own
 * user have full access, the group has read access, and other users get an error.
 */
import { chmodSync, chownSync, lstatSync, mkdirSync, unlinkSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { dirname } from 'node:path';
import { Server, ServerCredentials } from '@grpc/grpc-js';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { probeUnixSocket } from '../../base/unix-probe.ts';
import type { Role } from '../../cluster/permissions.ts';
import { MAX_ADMIN_BYTES } from '../limits.ts';
import type { Refusals } from '../refusals.ts';
import type { Forwarder } from './leader-forwarder.ts';
import { adminService } from './service.ts';

/** Concurrent connections; further ones are closed. */
const MAX_CONNECTIONS = 64;

/** The size of `sun_path` in `sockaddr_un` (sys/un.h), less the final NUL. */
const MAX_PATH_BYTES = 107;

/** The credentials of a connected process. */
export interface LocalPeer {
  readonly uid: number;
  /** `all` is for root and the agent's own user. `read` is for members of the socket's group. */
  readonly access: 'all' | 'read' | 'none';
}

/** Null if the kernel provides no credentials. */
export type LocalPeerOf = (socket: Socket) => LocalPeer | null;

export interface LocalServerOptions {
  readonly path: string;
  readonly forwarder: Forwarder;
  readonly peerOf: LocalPeerOf;
  /** The group that may connect; null for the owner alone. */
  readonly gid: number | null;
  readonly refusals: Refusals;
}

export interface LocalServer {
  close(): Promise<void>;
}

/** @throws OperatingError `agent-running`, `socket-path-too-long`, `socket-failed` */
export async function openLocalServer(options: LocalServerOptions): Promise<LocalServer> {
  const { path, refusals } = options;
  if (Buffer.byteLength(path) > MAX_PATH_BYTES) throw pathTooLong(path);
  const servers = grpcServers(options.forwarder);
  const open = new Set<Socket>();
  const listener = createServer((socket) => {
    socket.on('error', () => undefined);
    if (open.size >= MAX_CONNECTIONS) {
      refusals.note('too-many-local');
      socket.destroy();
      return;
    }
    open.add(socket);
    socket.once('close', () => open.delete(socket));
    const peer = options.peerOf(socket);
    if (peer === null || peer.access === 'none') refusals.note('local-user', { uid: peer?.uid });
    servers[peer?.access ?? 'none'].injector.injectConnection(socket);
  });
  mkdirSync(dirname(path), { recursive: true, mode: 0o755 });
  await removeStale(path);
  await new Promise<void>((resolve, reject) => {
    listener.once('error', (error) => reject(listenError(path, error)));
    listener.listen({ path }, () => resolve());
  });
  listener.on('error', () => refusals.note('local-accept-failed'));
  grant(path, options.gid);
  return {
    close: async () => {
      await new Promise<void>((resolve) => {
        // Node removes the socket's file with the listener.
        listener.close(() => resolve());
        for (const socket of open) socket.destroy();
      });
      for (const { server } of Object.values(servers)) server.forceShutdown();
    },
  };
}

function grpcServers(forwarder: Forwarder) {
  const serve = (role: Role) => {
    const server = new Server({
      'grpc.max_receive_message_length': MAX_ADMIN_BYTES,
      'grpc.enable_channelz': 0,
    });
    const { definition, implementation } = adminService(forwarder, { identity: () => ({ role }) });
    server.addService(definition, implementation);
    const injector = server.createConnectionInjector(ServerCredentials.createInsecure());
    return { server, injector };
  };
  return { all: serve('root'), read: serve('reader'), none: serve('nobody') };
}

/**
 * Sets the socket's mode, and gives the group access if there is one. The socket already listens
 * before this call. That is safe, because only its owner can connect until then, and the
 * credentials of every connection are checked.
 */
function grant(path: string, gid: number | null): void {
  if (gid === null) {
    chmodSync(path, 0o600);
    return;
  }
  chownSync(path, lstatSync(path).uid, gid);
  chmodSync(path, 0o660);
}

/** Removes the socket file that a killed agent has left. Throws if an agent still listens there. */
async function removeStale(path: string): Promise<void> {
  const error = await probeUnixSocket(path);
  const code = errorCode(error);
  if (code === 'ENOENT') return;
  if (code === 'ECONNREFUSED' && lstatSync(path).isSocket()) {
    unlinkSync(path);
    return;
  }
  if (error !== null) throw listenError(path, error);
  throw new OperatingError({
    code: 'agent-running',
    message: `another agent already answers on ${path}`,
    hint: 'stop it (`systemctl stop holdfast`), or give this one another --data-dir',
    podHint: 'remove its pod from this node, or give this one another --data-dir',
  });
}

function pathTooLong(path: string): OperatingError {
  return new OperatingError({
    code: 'socket-path-too-long',
    message: `${path} is too long for a Unix socket (${MAX_PATH_BYTES} bytes at most)`,
    hint: 'choose a shorter --data-dir',
  });
}

function listenError(path: string, error: Error): OperatingError {
  return new OperatingError({
    code: 'socket-failed',
    message: `cannot listen on ${path} (${errorCode(error) ?? error.message})`,
    hint: 'check that the directory exists and belongs to the user that runs the agent',
    cause: error,
  });
}
