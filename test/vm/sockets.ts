/**
 * TCP in any namespace from one process: the socket is made in the namespace by the system calls
 * themselves, and given to Node then. A process for each call would cost seconds in an emulated
 * machine.
 */
import { createServer, type Server, Socket } from 'node:net';
import { parseIp } from '../../src/base/ip.ts';
import {
  bind,
  check,
  closeFd,
  connectSocket,
  Errno,
  lastErrno,
  listenSocket,
  setSocketOption,
  socket,
} from '../../src/linux/libc.ts';
import { inNamespace } from '../conformance/netns.ts';
import { PATIENCE_MS } from './inside.ts';

const AF_INET = 2;
const AF_INET6 = 10;
const SOCK_STREAM_CLOEXEC = 1 | 0x80000;
const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_SNDTIMEO = 21;
const ECONNREFUSED = 111;
const BACKLOG = 1_024;

/** `null` is the namespace of this process. */
export type Place = string | null;

function within<T>(place: Place, action: () => T): T {
  return place === null ? action() : inNamespace(place, action);
}

function socketAddress(address: string, port: number): Buffer {
  const bytes = parseIp(address) ?? new Uint8Array(4);
  const isV4 = bytes.length === 4;
  const result = Buffer.alloc(isV4 ? 16 : 28);
  result.writeUInt16LE(isV4 ? AF_INET : AF_INET6, 0);
  result.writeUInt16BE(port, 2);
  result.set(bytes, isV4 ? 4 : 8);
  return result;
}

/** Sends its name and the client's address, then echoes. */
export function serve(place: Place, name: string, port: number): Server {
  const fd = within(place, () => {
    const listener = check(socket(AF_INET6, SOCK_STREAM_CLOEXEC, 0), 'make a socket');
    const yes = Uint8Array.of(1, 0, 0, 0);
    check(setSocketOption(listener, SOL_SOCKET, SO_REUSEADDR, yes, 4), 'reuse an address');
    const address = socketAddress('::', port);
    check(bind(listener, address, address.length), `bind port ${port}`);
    check(listenSocket(listener, BACKLOG), `listen on port ${port}`);
    return listener;
  });
  const server = createServer((connection) => {
    connection.on('error', () => undefined);
    const saw = connection.remoteAddress?.replace('::ffff:', '') ?? '';
    connection.write(`${name} saw ${saw}\n`);
    connection.pipe(connection);
  });
  server.listen({ fd });
  return server;
}

/**
 * Connects synchronously, or returns `refused` or `silent`.
 *
 * @param waitMs the timeout; short only if no reply is expected
 */
export function dial(
  place: Place,
  address: string,
  port: number,
  waitMs = PATIENCE_MS,
): Socket | 'refused' | 'silent' {
  const fd = within(place, () => {
    const family = address.includes(':') ? AF_INET6 : AF_INET;
    const made = check(socket(family, SOCK_STREAM_CLOEXEC, 0), 'make a socket');
    const timeout = Buffer.alloc(16);
    timeout.writeUInt32LE(waitMs / 1_000, 0);
    check(setSocketOption(made, SOL_SOCKET, SO_SNDTIMEO, timeout, 16), 'set a time-out');
    const to = socketAddress(address, port);
    let errno: number;
    do {
      if (connectSocket(made, to, to.length) === 0) return made;
      errno = lastErrno();
      // The exit of an earlier child interrupts the call, so retry.
    } while (errno === Errno.EINTR);
    closeFd(made);
    return errno === ECONNREFUSED ? ('refused' as const) : ('silent' as const);
  });
  if (typeof fd === 'string') return fd;
  const connection = new Socket({ fd, readable: true, writable: true });
  connection.setEncoding('utf8').on('error', () => undefined);
  return connection;
}

/** The peer's next line, `reset`, or `silence` on timeout. */
export function line(connection: Socket, timeoutMs = PATIENCE_MS): Promise<string> {
  return new Promise((resolve) => {
    let text = '';
    const end = (what: string): void => {
      clearTimeout(timer);
      connection.off('data', onData).off('error', onError).off('close', onClose);
      connection.pause();
      resolve(what);
    };
    const onData = (chunk: string): void => {
      text += chunk;
      if (text.endsWith('\n')) end(text.trim());
    };
    const onError = (): void => end('reset');
    const onClose = (): void => end(connection.errored === null ? 'closed' : 'reset');
    const timer = setTimeout(() => end('silence'), timeoutMs);
    connection.on('data', onData).on('error', onError).on('close', onClose);
    // An idle client can have been reset before this call.
    if (connection.destroyed) onClose();
    else connection.resume();
  });
}
