/**
 * A backend of the matrix, which runs in the test's process with its sockets in a host's namespace.
 * Every question has a number, and the answer to question 7 on n2 contains `<n2 7>`.
 */
import type { Socket as UdpSocket } from 'node:dgram';
import { createServer, type Server as Listener, type Socket } from 'node:net';
import { inNamespace } from '../../../conformance/netns.ts';
import type { Host } from '../../harness/host.ts';
import { bindIn } from '../../scenarios/sockets.ts';
import type { Protocol } from './cases.ts';

/** UDP shares its port with TCP, as DNS does, so that a TCP health check covers it. */
export const backendPorts: Readonly<Record<Protocol, number>> = {
  tcp: 7000,
  udp: 7000,
  http: 7001,
};

export class Server {
  readonly #host: Host;
  readonly #connections = new Set<Socket>();
  #listeners: readonly (Listener | UdpSocket)[] = [];

  constructor(host: Host) {
    this.#host = host;
  }

  /** Idempotent. */
  listen(): void {
    if (this.#listeners.length > 0) return;
    const { name, namespace } = this.#host;
    const answer = (number: unknown): string => `<${name} ${number}>`;
    const udp = bindIn(namespace, 6, backendPorts.udp);
    udp.on('message', (number, { port, address }) => {
      udp.send(answer(number), port, address, () => undefined);
    });
    const tcp = this.#listen(backendPorts.tcp, '\n', answer);
    const http = this.#listen(backendPorts.http, '\r\n\r\n', (request) => {
      const body = answer(/^GET \/(\d*)/.exec(request)?.[1]);
      return `HTTP/1.1 200 OK\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
    });
    this.#listeners = [udp, tcp, http];
  }

  /** Closes the ports, and goes on serving its TCP connections, as in a graceful shutdown. */
  closePorts(): void {
    for (const listener of this.#listeners) listener.close();
    this.#listeners = [];
  }

  stop(): void {
    this.closePorts();
    for (const connection of this.#connections) connection.destroy();
  }

  /** @param end what ends a question */
  #listen(port: number, end: string, answer: (question: string) => string): Listener {
    const listener = createServer({ noDelay: true }, (connection) => {
      this.#connections.add(connection);
      let rest = '';
      connection.on('close', () => this.#connections.delete(connection));
      connection.on('error', () => undefined);
      connection.on('data', (bytes) => {
        const questions = `${rest}${bytes}`.split(end);
        rest = questions.pop() ?? '';
        for (const question of questions) connection.write(answer(question));
      });
    });
    return inNamespace(this.#host.namespace, () => listener.listen(port));
  }
}
