/**
 * Runs in a pod, as the backend or, given the backend's name, as the application. For each request
 * the application resolves that name with glibc and opens a new connection. It never retries, and
 * logs each step under the request's path. The next two ports serve the clients of open-clients.ts.
 */
import { createServer, get } from 'node:http';
import { createServer as createHttp2Server } from 'node:http2';

const POLL_MS = 3_000;

const [port, backend] = process.argv.slice(2);

createServer(({ url: path, socket: client }, response) => {
  if (path === '/ready') return void response.end();
  const log = (step: string): void => console.log(`${path} ${step}`);
  log(`received from ${client.remoteAddress}:${client.remotePort}`);
  if (backend === undefined) return void response.end(process.env.NODE);

  const fail = ({ message }: Error): void => {
    log(`failed: ${message}`);
    // Traefik's own errors are 502 to 504.
    if (!response.headersSent) response.writeHead(500).end(message);
  };
  const call = get({ host: backend, path, agent: false }, (reply) => {
    reply.toArray().then((body) => {
      log('answered');
      response.end(`app=${process.env.NODE} backend=${body.join('')}`);
    }, fail);
  });
  call.on('error', fail).on('socket', (socket) => {
    socket.on('lookup', (error) => error === null && log('resolved'));
    socket.on('connect', () => log(`connected from port ${socket.localPort}`));
  });
}).listen(Number(port), '0.0.0.0');

createServer({ keepAliveTimeout: 0 }, ({ url }, response) => {
  setTimeout(() => response.end(), url?.endsWith('/poll') ? POLL_MS : 0);
}).listen(Number(port) + 1, '0.0.0.0');
createHttp2Server((_, response) => response.end()).listen(Number(port) + 2, '0.0.0.0');

// The first process of a container ignores a signal without a handler.
process.on('SIGTERM', () => process.exit(0));
