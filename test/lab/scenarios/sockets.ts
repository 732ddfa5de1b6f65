/**
 * Clients' and pods' sockets. One process opens them all, each in its namespace, because a process
 * for each would cost more CPU than the agents. Node.js creates a socket when it has the address,
 * so a synchronous lookup makes that happen inside the namespace.
 */
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { connect, createServer, isIP, type Socket } from 'node:net';
import { inNamespace } from '../../conformance/netns.ts';

export const POD_PORT = 8080;
export const KUBELET_PORT = 10_250;
/** The size of the reply to `page`, as from the stand-in API server. */
export const PAGE_BYTES = 100_000;
const page = Buffer.alloc(PAGE_BYTES, 'p');

export function connectIn(
  namespace: string,
  address: string,
  port: number,
  localAddress?: string,
): Socket {
  const family = isIP(address);
  return inNamespace(namespace, () =>
    connect({
      host: 'vip',
      port,
      family,
      noDelay: true,
      ...(localAddress !== undefined && { localAddress }),
      lookup: (_name, _options, found) => found(null, address, family),
    }),
  );
}

/** An IPv6 socket also receives IPv4. */
export function bindIn(namespace: string, family: number, port = 0): UdpSocket {
  return inNamespace(namespace, () =>
    createSocket({
      type: family === 4 ? 'udp4' : 'udp6',
      lookup: (address, _options, found) => found(null, address, family),
    }).bind(port),
  );
}

/** Accepts connections on the kubelet's port. Returns the function that stops it. */
export function serveKubelet(namespace: string): () => void {
  const server = createServer((socket) => socket.destroy());
  inNamespace(namespace, () => server.listen(KUBELET_PORT));
  return () => server.close();
}

/**
 * Serves `whoami`, `page` and `echo` like api-server-child.ts, and replies to UDP with `name`.
 * Returns the function that kills it.
 *
 * @param hangs while true, only its kernel answers
 */
export function servePod(
  namespace: string,
  name: string,
  podPort = POD_PORT,
  hangs = (): boolean => false,
): () => void {
  const open = new Set<Socket>();
  const tcp = createServer({ noDelay: true }, (socket) => {
    open.add(socket);
    socket.on('close', () => open.delete(socket)).on('error', () => undefined);
    socket.once('data', (first) => {
      if (hangs()) return;
      const request = first.toString('latin1', 0, first.indexOf('\n'));
      if (request !== 'echo') socket.end(request === 'page' ? page : `${name}\n`);
      else socket.on('data', () => hangs() || socket.write(`${name}\n`)).write(`${name}\n`);
    });
  });
  inNamespace(namespace, () => tcp.listen(podPort));
  const udp = bindIn(namespace, 6, podPort);
  udp.on(
    'message',
    (_query, { port, address }) => hangs() || udp.send(name, port, address, () => undefined),
  );
  return () => {
    tcp.close();
    udp.close();
    for (const socket of open) socket.destroy();
  };
}
