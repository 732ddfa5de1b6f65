/**
 * Worker hosts that have asked for the list of API servers and keep their connection open. Each
 * gets a new answer whenever the list changes.
 */

import type { Socket } from 'node:net';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Question } from './protocol.ts';

/** The most connections that stay open. A further worker gets one answer, and has to poll. */
const MAX_WATCHERS = 1_024;
/**
 * Workers reconnect every minute, so a connection of this age has been abandoned, and is closed.
 */
const LIFETIME_MS: Millis = 120_000;
/**
 * Updates are written to this many workers at a time, with a pause in between. This thread also
 * renews the lease, and writing to all workers at once could delay the renewal.
 */
const BATCH_SIZE = 32;
const BATCH_EVERY_MS: Millis = 10;

interface Watcher {
  readonly socket: Socket;
  readonly question: Question;
  sent: string;
}

export class Watchers {
  readonly #clock: Clock;
  readonly #lineFor: (question: Question) => string | null;
  readonly #all = new Set<Watcher>();
  readonly #pending = new Set<Watcher>();
  /** The current reply for each request. */
  readonly #lines = new Map<string, string | null>();
  #timer: Timer | null = null;

  /** @param lineFor the current answer; null if the token is no longer accepted */
  constructor(clock: Clock, lineFor: (question: Question) => string | null) {
    this.#clock = clock;
    this.#lineFor = lineFor;
  }

  get isFull(): boolean {
    return this.#all.size >= MAX_WATCHERS;
  }

  add(socket: Socket, question: Question, first: string): void {
    const watcher = { socket, question, sent: first };
    const expiry = this.#clock.after(LIFETIME_MS, () => socket.destroy());
    this.#all.add(watcher);
    // A watcher sends nothing after its request.
    socket.once('data', () => socket.destroy()).once('end', () => socket.destroy());
    socket.once('close', () => {
      expiry.cancel();
      this.#all.delete(watcher);
      this.#pending.delete(watcher);
    });
    socket.write(first);
  }

  /** The answer may have changed. */
  notify(): void {
    this.#lines.clear();
    for (const watcher of this.#all) this.#pending.add(watcher);
    this.#schedule();
  }

  close(): void {
    this.#timer?.cancel();
    for (const { socket } of this.#all) socket.destroy();
  }

  #schedule(): void {
    if (this.#pending.size === 0) return;
    this.#timer ??= this.#clock.after(BATCH_EVERY_MS, () => {
      this.#timer = null;
      for (const watcher of [...this.#pending].slice(0, BATCH_SIZE)) this.#update(watcher);
      this.#schedule();
    });
  }

  #update(watcher: Watcher): void {
    const { socket, question } = watcher;
    this.#pending.delete(watcher);
    const key = JSON.stringify(question);
    const line = this.#lines.get(key) ?? this.#lineFor(question);
    this.#lines.set(key, line);
    if (line === watcher.sent) return;
    if (line === null || socket.writableNeedDrain) {
      socket.destroy();
      return;
    }
    watcher.sent = line;
    socket.write(line);
  }
}
