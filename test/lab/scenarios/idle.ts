/** Connections from outside that stay idle through a fault, as in a client's pool, for rule 12. */
import type { Socket } from 'node:net';
import type { History, Wake } from './history.ts';
import { serverOf } from './pool.ts';
import { type Client, isOutside } from './scenario.ts';
import { connectIn } from './sockets.ts';
import { ATTEMPT_TIMEOUT_MS, noteHandshake, portOf, type TrafficOptions } from './traffic.ts';

const PER_CLIENT = 3;

interface Idle {
  readonly client: Client;
  readonly socket: Socket;
  readonly openedAt: number;
  server: string | null;
}

export class IdleConnections implements Disposable {
  readonly #history: History;
  readonly #options: TrafficOptions;
  readonly #idle = new Set<Idle>();
  readonly #sockets: Socket[] = [];

  constructor(history: History, options: TrafficOptions) {
    this.#history = history;
    this.#options = options;
  }

  open(): void {
    const { clients, namespaceOf } = this.#options;
    for (const client of clients.filter((it) => it.protocol === 'tcp' && isOutside(it))) {
      for (let left = PER_CLIENT; left > 0; left--) {
        const socket = connectIn(`${namespaceOf(client.place)}`, client.vip, portOf(client));
        noteHandshake(this.#history, client, socket);
        const idle: Idle = { client, socket, openedAt: this.#history.now, server: null };
        this.#idle.add(idle);
        this.#sockets.push(socket);
        socket.on('data', (reply) => {
          idle.server ??= serverOf(reply);
        });
        socket.on('error', () => undefined).on('close', () => this.#idle.delete(idle));
        socket.write('echo\n');
      }
    }
  }

  get isOpening(): boolean {
    const since = this.#history.now - ATTEMPT_TIMEOUT_MS;
    return [...this.#idle].some(({ server, openedAt }) => server === null && openedAt > since);
  }

  /** Sends once on each, which is then used up. */
  wake(): void {
    const history = this.#history;
    for (const { client, socket, openedAt, server } of this.#idle) {
      if (server === null) continue;
      const port = socket.localPort;
      const wake: Wake = { client, server, port, openedAt, at: history.now, answeredAt: null };
      history.wakes.push(wake);
      socket.on('close', () => {
        wake.answeredAt = history.now;
      });
      socket.on('data', () => socket.destroy()).write('\n');
    }
    this.#idle.clear();
  }

  [Symbol.dispose](): void {
    for (const socket of this.#sockets) socket.destroy();
  }
}
