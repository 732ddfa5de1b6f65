/** The clients of a scenario: short attempts at a steady rate, and long-lived TCP connections. */

import { isIP, type Socket } from 'node:net';
import { apiServerPort } from '../harness/api-server.ts';
import type { Attempt, History } from './history.ts';
import { serverOf } from './pool.ts';
import { replyDeadline } from './rules.ts';
import { type Client, isOutside, type Place } from './scenario.ts';
import { bindIn, connectIn, PAGE_BYTES } from './sockets.ts';

export const SERVICE_PORT = 80;
/** Allows for two retransmissions by UDP, and at least one by TCP. */
export const ATTEMPT_TIMEOUT_MS = 2_500;
const RESEND_MS = 1_000;
const PING_MS = 1_000;
/**
 * A client's packet restores a conntrack entry that was deleted by mistake, and so hides the fault.
 * On a watch the server sends, and the client only after a silence. An outside client of the
 * control-plane VIP opens so many that nearly always each backend gets some.
 */
const WATCHES = 8;
/** Makes the first segment of a request a full-size one. */
const padding = 'x'.repeat(2_000);

interface Pending {
  readonly attempt: Attempt;
  readonly close: () => void;
  readonly resend?: () => void;
  sentAt: number;
}

interface Connection {
  readonly client: Client;
  readonly socket: Socket;
  readonly openedAt: number;
  /** Null until the first reply. */
  server: string | null;
  /** When the last message that has its reply was sent; on a watch, when the last line came. */
  confirmedAt: number;
  sentAt: number;
}

export interface TrafficOptions {
  readonly clients: readonly Client[];
  /** Null while the place has no power or no cable. */
  readonly namespaceOf: (place: Place) => string | null;
  /** Whether the client behind the router requests replies of many segments. */
  readonly largeReplies: boolean;
  /** The stand-in API server always replies. A real one that has lost etcd would fail a request. */
  readonly isUnready: (server: string) => boolean;
}

export const portOf = ({ service }: Client): number =>
  service === null ? apiServerPort : SERVICE_PORT;
const codeOf = (error: NodeJS.ErrnoException): string => error.code ?? error.message;

/** Call right after `connectIn`, by which time the kernel has chosen the port. */
export function noteHandshake(history: History, client: Client, { localPort }: Socket): void {
  if (localPort !== undefined)
    history.handshakes.push({ client, at: history.now, port: localPort });
}

export class Traffic {
  readonly #history: History;
  readonly #options: TrafficOptions;
  readonly #pending = new Set<Pending>();
  readonly #connections = new Set<Connection>();
  readonly #nextAt = new Map<Client, number>();

  constructor(history: History, options: TrafficOptions) {
    this.#history = history;
    this.#options = options;
  }

  /** Does what is due on the history's clock. */
  tick(): void {
    const { now } = this.#history;
    for (const pending of this.#pending) {
      if (now - pending.attempt.at >= ATTEMPT_TIMEOUT_MS) this.#finish(pending, 'timeout');
      else if (now - pending.sentAt >= RESEND_MS) {
        pending.sentAt = now;
        pending.resend?.();
      }
    }
    for (const connection of this.#connections) {
      const { server, openedAt, confirmedAt, sentAt, socket } = connection;
      if (server === null && now - openedAt >= ATTEMPT_TIMEOUT_MS) this.#close(connection);
      else if (confirmedAt === sentAt && now - sentAt >= PING_MS) {
        connection.sentAt = now;
        socket.write('\n');
      }
    }
    for (const client of this.#options.clients) {
      const namespace = this.#options.namespaceOf(client.place);
      if (namespace === null || now < (this.#nextAt.get(client) ?? 0)) continue;
      this.#nextAt.set(client, now + (isOutside(client) ? 450 : 950));
      const attempt: Attempt = { client, at: now, outcome: null };
      this.#history.attempts.push(attempt);
      if (client.protocol === 'tcp') this.#request(attempt, namespace);
      else this.#query(attempt, namespace);
    }
  }

  /** Adds long-lived connections. They count once they have had a reply. */
  openConnections(): void {
    for (const client of this.#options.clients.filter(({ protocol }) => protocol === 'tcp')) {
      const namespace = this.#options.namespaceOf(client.place);
      if (namespace === null) continue;
      const echoes = isOutside(client) ? 2 : 1;
      const watches = isOutside(client) && client.service === null ? WATCHES : 0;
      for (let left = echoes; left > 0; left--) this.#open(client, namespace, 'echo');
      for (let left = watches; left > 0; left--) this.#open(client, namespace, 'watch');
    }
  }

  /** Whether every long-lived connection has had a reply to something that it sent since then. */
  isConfirmed(since: number): boolean {
    return [...this.#connections].every(({ confirmedAt }) => confirmedAt >= since);
  }

  get isOpening(): boolean {
    return [...this.#connections].some(({ server }) => server === null);
  }

  /** Records as broken the connections that are not confirmed by their deadline. */
  breakOverdue(since: number, recoveredAt: number): void {
    for (const connection of this.#connections) {
      const { client, confirmedAt, sentAt } = connection;
      if (confirmedAt >= since || confirmedAt === sentAt) continue;
      const deadline = replyDeadline(this.#history, client, sentAt, recoveredAt);
      if (this.#history.now >= deadline) this.#break(connection, 'no reply');
    }
  }

  closeConnections(): void {
    for (const connection of this.#connections) this.#close(connection);
  }

  /** Drops what is under way from these places, without a record. */
  abandon(from: readonly Place[]): void {
    for (const connection of this.#connections) {
      if (from.includes(connection.client.place)) this.#close(connection);
    }
    for (const pending of this.#pending) {
      if (!from.includes(pending.attempt.client.place)) continue;
      this.#finish(pending, null);
      this.#history.attempts.splice(this.#history.attempts.indexOf(pending.attempt), 1);
    }
  }

  #request(attempt: Attempt, namespace: string): void {
    const { client, at } = attempt;
    const isLarge = this.#options.largeReplies && client.place === 'router';
    const socket = connectIn(namespace, client.vip, portOf(client));
    noteHandshake(this.#history, client, socket);
    const pending = { attempt, sentAt: at, close: () => socket.destroy() };
    this.#pending.add(pending);
    let isEstablished = false;
    const fail = (error: string): void => {
      if (isEstablished && this.#pending.has(pending)) {
        const broken = { client, openedAt: at, at: this.#history.now, error, server: null };
        this.#history.breaks.push(broken);
      }
      this.#finish(pending, error);
    };
    socket.on('connect', () => {
      isEstablished = true;
      socket.write(`${isLarge ? 'page' : 'whoami'}\n${padding}`);
    });
    socket.on('data', (reply) => {
      if (!isLarge) this.#noteReply(client, reply);
      if (client.service === null && this.#options.isUnready(String(reply).trim()))
        this.#finish(pending, 'an unready server');
      else if (!isLarge || socket.bytesRead >= PAGE_BYTES) this.#finish(pending, null);
    });
    socket.on('error', (error) => fail(codeOf(error))).on('end', () => fail('closed'));
  }

  #query(attempt: Attempt, namespace: string): void {
    const { vip } = attempt.client;
    const socket = bindIn(namespace, isIP(vip));
    const resend = (): void => socket.send('whoami', SERVICE_PORT, vip, () => undefined);
    const pending = { attempt, sentAt: attempt.at, resend, close: () => socket.close() };
    this.#pending.add(pending);
    socket.on('error', (error) => this.#finish(pending, codeOf(error)));
    socket.on('message', (reply) => this.#noteReply(attempt.client, reply));
    socket.on('message', (_reply, { address }) =>
      this.#finish(pending, address === vip ? null : `a reply from ${address}`),
    );
    resend();
  }

  #noteReply({ vip, service }: Client, reply: Buffer | string): void {
    const { now, replies } = this.#history;
    if (service !== null) replies.push({ at: now, address: vip, server: serverOf(reply) });
  }

  #finish(pending: Pending, error: string | null): void {
    if (!this.#pending.delete(pending)) return;
    pending.attempt.outcome = { at: this.#history.now, error };
    pending.close();
  }

  #open(client: Client, namespace: string, request: 'echo' | 'watch'): void {
    const { now } = this.#history;
    const socket = connectIn(namespace, client.vip, portOf(client));
    noteHandshake(this.#history, client, socket);
    const times = { openedAt: now, sentAt: now, confirmedAt: -Infinity };
    const connection: Connection = { client, socket, server: null, ...times };
    this.#connections.add(connection);
    socket.on('data', (reply) => {
      this.#noteReply(client, reply);
      connection.server ??= String(reply).replace(/\s.*/s, '');
      if (request === 'watch') connection.sentAt = this.#history.now;
      connection.confirmedAt = connection.sentAt;
    });
    socket.on('error', (error) => this.#break(connection, codeOf(error)));
    socket.on('end', () => this.#break(connection, 'closed')).write(`${request}\n`);
  }

  #break(connection: Connection, error: string): void {
    const { client, openedAt, server } = connection;
    if (server !== null && this.#connections.has(connection)) {
      this.#history.breaks.push({ client, openedAt, at: this.#history.now, error, server });
    }
    this.#close(connection);
  }

  #close(connection: Connection): void {
    this.#connections.delete(connection);
    connection.socket.destroy();
  }
}
