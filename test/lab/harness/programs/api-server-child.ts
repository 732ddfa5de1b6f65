/**
 * A stand-in API server. On one port, [::]:6443 as the real one, it speaks HTTPS (/readyz, /livez,
 * /whoami, /stream) and, to a client that does not begin with a TLS handshake, a line protocol that
 * costs next to nothing:
 *
 *     whoami\n  → the server's name, then the end
 *     page\n    → a hundred thousand bytes at once, then the end
 *     stream\n  → a line every 100 ms for as long as the client stays
 *     watch\n   → the same every 500 ms
 *     sum\n…EOF → how many bytes came before the client's end (for half-closed connections)
 *     echo\n    → the server's name, now and for each further line; silence in between
 *     flood\n   → bytes without end, as fast as they are taken
 */

import type { IncomingMessage, ServerResponse } from 'node:http';
import { createServer as createHttpsServer } from 'node:https';
import { createServer, type Socket } from 'node:net';
import { serveStation, stationConfig } from './station-child.ts';

export interface ApiServerConfig {
  readonly name: string;
  readonly port: number;
  readonly certificate: string;
  readonly key: string;
}

/**
 * `ok`; a number: what the HTTPS endpoints answer; `slow`: they take 5 s; `flap`: every second
 * answer to the same client is 500; `hang`: takes connections, but is silent; `refuse`: does not
 * listen; `deaf`: does not listen, but serves the connections that it has. The line protocol keeps
 * working in all numeric modes, and while the endpoints are slow or flap.
 *
 * As kube-apiserver does, `etcd-down` and `stopping` name the failing check in a 500, and
 * `etcd-hung` does so after 2 s, unless the request excludes etcd.
 */
export type ApiServerMode =
  | 'ok'
  | 401
  | 403
  | 500
  | 'slow'
  | 'flap'
  | 'hang'
  | 'refuse'
  | 'deaf'
  | 'etcd-down'
  | 'etcd-hung'
  | 'stopping';

const STREAM_EVERY_MS = 100;
const WATCH_EVERY_MS = 500;
const SLOW_ANSWER_MS = 5_000;
const ETCD_TIMEOUT_MS = 2_000;
const page = Buffer.alloc(100_000, 'p');
const floodChunk = Buffer.alloc(64 * 1_024, 'f');
const TLS_HANDSHAKE_BYTE = 0x16;

const config = stationConfig<ApiServerConfig>();
const sockets = new Set<Socket>();
/** Accepted during a hang. A process that resumes serves them. */
const waiting: Socket[] = [];
let mode: ApiServerMode = 'ok';
let accepted = 0;
let floodedBytes = 0;
/** The request count by client and URL. */
const asked = new Map<string, number>();

/** The groups that a Go server prefers. OpenSSL would pick the most expensive one. */
const ecdhCurve = 'X25519:prime256v1';
const https = createHttpsServer({ cert: config.certificate, key: config.key, ecdhCurve }, respond);
https.on('tlsClientError', () => undefined);

const listener = createServer({ allowHalfOpen: true, noDelay: true }, (socket) => {
  accepted += 1;
  sockets.add(socket);
  socket.on('close', () => sockets.delete(socket));
  socket.on('error', () => socket.destroy());
  if (mode === 'hang') waiting.push(socket);
  else serve(socket);
});

function serve(socket: Socket): void {
  socket.once('readable', () => {
    const first = socket.read() as Buffer | null;
    if (first === null) {
      socket.end();
      return;
    }
    if (first[0] === TLS_HANDSHAKE_BYTE) {
      socket.unshift(first);
      socket.allowHalfOpen = false;
      https.emit('connection', socket);
      return;
    }
    converse(socket, first);
  });
}

function converse(socket: Socket, first: Buffer): void {
  const line = first.subarray(0, first.indexOf(10)).toString('latin1');
  if (line === 'whoami') {
    socket.resume();
    socket.end(`${config.name}\n`);
  } else if (line === 'page') {
    socket.resume();
    socket.end(page);
  } else if (line === 'stream' || line === 'watch') {
    socket.resume();
    stream(socket, line === 'watch' ? WATCH_EVERY_MS : STREAM_EVERY_MS);
    socket.on('end', () => socket.end());
  } else if (line === 'sum') {
    let bytes = first.length - 4;
    socket.on('data', (chunk) => {
      bytes += chunk.length;
    });
    socket.on('end', () => socket.end(`${bytes}\n`));
  } else if (line === 'echo') {
    socket.write(`${config.name}\n`);
    socket.on('data', (chunk) => {
      for (const byte of chunk) if (byte === 10) socket.write(`${config.name}\n`);
    });
    socket.on('end', () => socket.end());
  } else if (line === 'flood') {
    socket.resume();
    flood(socket);
    socket.on('end', () => socket.destroy());
  } else {
    socket.end('what?\n');
  }
}

function stream(to: Socket | ServerResponse, everyMs = STREAM_EVERY_MS): void {
  let count = 0;
  const say = (): void => {
    count += 1;
    to.write(`${config.name} ${count}\n`);
  };
  say();
  const timer = setInterval(say, everyMs);
  to.on('close', () => clearInterval(timer));
}

function flood(to: Socket): void {
  const pour = (): void => {
    while (to.writable) {
      floodedBytes += floodChunk.length;
      if (!to.write(floodChunk)) return;
    }
  };
  to.on('drain', pour);
  pour();
}

function respond(request: IncomingMessage, response: ServerResponse): void {
  if (mode === 'hang') return;
  const asker = `${request.socket.remoteAddress} ${request.url}`;
  const times = (asked.get(asker) ?? 0) + 1;
  asked.set(asker, times);
  const isReadyz = request.url?.startsWith('/readyz') === true;
  if (isReadyz && (mode === 'etcd-down' || mode === 'etcd-hung' || mode === 'stopping')) {
    failReadiness(request, response);
  } else if (mode === 'slow') {
    setTimeout(() => answer(request, response), SLOW_ANSWER_MS);
  } else if (typeof mode === 'number' || (mode === 'flap' && times % 2 === 0)) {
    const status = mode === 'flap' ? 500 : mode;
    response.writeHead(status).end(`${status}\n`);
  } else {
    answer(request, response);
  }
}

function failReadiness(request: IncomingMessage, response: ServerResponse): void {
  const check = mode === 'stopping' ? 'shutdown' : 'etcd';
  if (request.url?.includes(`exclude=${check}`)) {
    response.end(`[+]ping ok\n[+]${check} excluded: ok\nreadyz check passed\n`);
    return;
  }
  const body = `[+]ping ok\n[-]${check} failed: reason withheld\nreadyz check failed\n`;
  setTimeout(() => response.writeHead(500).end(body), mode === 'etcd-hung' ? ETCD_TIMEOUT_MS : 0);
}

function answer(request: IncomingMessage, response: ServerResponse): void {
  const path = request.url?.split('?')[0];
  if (path === '/stream') {
    response.writeHead(200, { 'content-type': 'text/plain' });
    stream(response);
    return;
  }
  const known = path === '/readyz' || path === '/livez' || path === '/whoami';
  response.writeHead(known ? 200 : 404).end(path === '/whoami' ? `${config.name}\n` : 'ok\n');
}

function listen(): Promise<void> {
  return new Promise((resolve, reject) => {
    listener.once('error', reject);
    listener.listen({ host: '::', port: config.port, backlog: 1_024 }, () => resolve());
  });
}

async function setMode(wanted: ApiServerMode): Promise<null> {
  mode = wanted;
  if (wanted !== 'hang') for (const socket of waiting.splice(0)) serve(socket);
  if (listener.listening && (wanted === 'refuse' || wanted === 'deaf')) listener.close();
  if (wanted === 'refuse') {
    for (const socket of sockets) {
      // One that is ending cannot be reset, and would then never be closed.
      if (socket.writableEnded) socket.destroy();
      else socket.resetAndDestroy();
    }
  }
  // Handles are closed at the end of a turn.
  await new Promise((resolve) => setImmediate(resolve));
  if (!listener.listening && wanted !== 'refuse' && wanted !== 'deaf') await listen();
  return null;
}

await listen();
serveStation({
  mode: (wanted) => setMode(wanted as ApiServerMode),
  accepted: () => accepted,
  floodedBytes: () => floodedBytes,
  resetCount: () => {
    accepted = 0;
    return null;
  },
});
