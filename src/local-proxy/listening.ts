/** Opens the listening sockets, and explains failures. */

import { createServer, type ListenOptions, type Server, type Socket } from 'node:net';
import { errorCode, OperatingError } from '../base/errors.ts';
import { hostPort } from '../base/ip.ts';

/**
 * The most connections that each port accepts at once. A host typically has only a few dozen, and
 * each uses two file descriptors.
 */
const MAX_CONNECTIONS = 1_000;

/**
 * How many clients may wait to be accepted. It is large, so that none is turned away while this
 * process gets no CPU time. The kernel caps it at somaxconn.
 */
const BACKLOG = 4_096;

/** @throws OperatingError `port-in-use`, `listen-failed` */
export async function listenAt(
  where: ListenOptions,
  onConnection: (socket: Socket) => void,
): Promise<Server> {
  const server = createServer({ allowHalfOpen: true, pauseOnConnect: true, noDelay: true });
  server.maxConnections = MAX_CONNECTIONS;
  server.on('connection', onConnection);
  await new Promise<void>((resolve, reject) => {
    server.once('error', (error) => reject(failure(where, error)));
    server.listen({ ...where, backlog: BACKLOG }, () => resolve());
  });
  // From here on, an error means that accepting one connection has failed. Ignore it, so that the
  // server keeps listening.
  server.on('error', () => undefined);
  return server;
}

function failure({ host = '', port = 0, path }: ListenOptions, cause: Error): OperatingError {
  const place = path ?? hostPort(host, port);
  if (errorCode(cause) === 'EADDRINUSE') {
    return new OperatingError({
      code: 'port-in-use',
      message: `${place} is in use by another process`,
      hint: `find it with \`ss -ltnp sport = :${port}\`; a control-plane host needs no local proxy`,
      cause,
    });
  }
  const message = `cannot listen on ${place} (${errorCode(cause) ?? cause.message})`;
  return new OperatingError({ code: 'listen-failed', message, cause });
}
