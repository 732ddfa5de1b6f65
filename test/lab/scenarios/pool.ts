/**
 * Connections that are pooled under a pod's address, as by an ingress controller. The pool keeps
 * one for each server that has replied at that address, for as long as it stays open.
 */
import type { Socket } from 'node:net';
import { connectIn } from './sockets.ts';

/** A connection that has had no reply is given up after this many more have been opened. */
const MAX_OPENING = 3;

export interface PoolOptions {
  readonly address: string;
  readonly port: number;
  readonly source?: string;
  readonly onReply: (server: string) => void;
}

export class Pool implements Disposable {
  readonly #options: PoolOptions;
  readonly #pooled = new Map<string, Socket>();
  #opening: Socket[] = [];

  constructor(options: PoolOptions) {
    this.#options = options;
  }

  /** The servers to which a connection is open. */
  get servers(): readonly string[] {
    return [...this.#pooled.keys()];
  }

  /** Sends a request on each pooled connection, and on a new one. */
  request(namespace: string): void {
    const { address, port, source, onReply } = this.#options;
    for (const pooled of this.#pooled.values()) pooled.write('\n');
    if (this.#opening.length === MAX_OPENING) this.#opening.shift()?.destroy();
    const socket = connectIn(namespace, address, port, source);
    this.#opening.push(socket);
    socket.on('data', (reply) => onReply(serverOf(reply)));
    socket.once('data', (reply) => this.#keep(socket, serverOf(reply)));
    socket.on('error', () => undefined).write('echo\n');
  }

  [Symbol.dispose](): void {
    for (const socket of [...this.#opening, ...this.#pooled.values()]) socket.destroy();
  }

  #keep(socket: Socket, server: string): void {
    this.#opening = this.#opening.filter((other) => other !== socket);
    if (this.#pooled.has(server)) {
      socket.destroy();
      return;
    }
    this.#pooled.set(server, socket);
    socket.on('close', () => this.#pooled.delete(server));
  }
}

export function serverOf(reply: Buffer | string): string {
  return String(reply).split('\n')[0] ?? '';
}
