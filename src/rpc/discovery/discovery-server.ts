/**
 * Serves the list of API servers to hosts that are not members, from this member's own state.
 * Invalid tokens are rate-limited per address.
 */

import type { TLSSocket } from 'node:tls';
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { plainAddress } from '../../base/ip.ts';
import type { ApiServers } from '../../cluster/api-servers.ts';
import type { Refusals } from '../refusals.ts';
import { AddressBuckets } from '../tls/handshake-gate.ts';
import { type Answer, MAX_QUESTION_BYTES, parseQuestion, type Question } from './protocol.ts';
import { Watchers } from './watchers.ts';

/** The most concurrent clients. Further ones are disconnected, and try another member or retry. */
const MAX_CONNECTIONS = 64;
/** The time that a client gets from its TLS handshake until the reply is delivered. */
const WITHIN_MS: Millis = 5_000;

/**
 * The rate limit for invalid tokens from one address. It allows the periodic retries of a host with
 * a revoked token, but is too low for guessing.
 */
const failedTokens = { burst: 10, perSecond: 1 / 6 };
const MAX_ADDRESSES = 1_024;

export interface DiscoveryServerOptions {
  /** @throws OperatingError if the token does not permit discovery */
  readonly serversFor: (token: string, ports?: readonly number[]) => ApiServers;
  readonly clock: Clock;
  readonly refusals: Refusals;
}

export class DiscoveryServer {
  readonly #options: DiscoveryServerOptions;
  readonly #failures = new AddressBuckets(failedTokens, MAX_ADDRESSES);
  readonly #sockets = new Set<TLSSocket>();
  readonly #watchers: Watchers;

  constructor(options: DiscoveryServerOptions) {
    this.#options = options;
    this.#watchers = new Watchers(options.clock, ({ token, ports }) => {
      try {
        return lineOf({ servers: options.serversFor(token, ports), watching: true });
      } catch {
        // The token is no longer accepted. Null closes the watcher's connection, and the client is
        // told the reason when it reconnects.
        return null;
      }
    });
  }

  /** The list may have changed. */
  notify(): void {
    this.#watchers.notify();
  }

  /** Serves an established TLS connection. */
  accept(socket: TLSSocket): void {
    const { clock, refusals } = this.#options;
    const from = plainAddress(socket.remoteAddress ?? '');
    if (this.#sockets.size >= MAX_CONNECTIONS) {
      refusals.note('too-many-askers', { from });
      socket.destroy();
      return;
    }
    this.#sockets.add(socket);
    const timer = clock.after(WITHIN_MS, () => socket.destroy());
    socket.once('close', () => {
      timer.cancel();
      this.#sockets.delete(socket);
    });
    let heard = '';
    socket.setEncoding('latin1').on('data', (text: string) => {
      heard += text;
      const end = heard.indexOf('\n');
      if (end < 0 && heard.length <= MAX_QUESTION_BYTES) return;
      socket.removeAllListeners('data').resume();
      const question = parseQuestion(heard.slice(0, Math.max(end, 0)));
      const answer = this.#answer(question, from);
      if (question?.watch !== true || 'refusal' in answer || this.#watchers.isFull) {
        socket.end(lineOf(answer));
        return;
      }
      timer.cancel();
      this.#sockets.delete(socket);
      this.#watchers.add(socket, question, lineOf({ ...answer, watching: true }));
    });
  }

  close(): void {
    this.#watchers.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #answer(question: Question | null, from: string): Answer {
    const { clock, refusals, serversFor } = this.#options;
    try {
      if (!this.#failures.available(from, clock.now())) throw tooManyAttempts();
      if (question === null) throw badQuestion();
      return { servers: serversFor(question.token, question.ports) };
    } catch (error) {
      if (!(error instanceof OperatingError)) {
        return { refusal: { code: 'internal', message: describeError(error) } };
      }
      const { code, message, hint } = error;
      if (code.startsWith('token-')) {
        this.#failures.take(from, clock.now());
        refusals.note(code, { from });
      }
      return { refusal: { code, message, ...(hint === undefined ? {} : { hint }) } };
    }
  }
}

function lineOf(answer: Answer): string {
  return `${JSON.stringify(answer)}\n`;
}

function badQuestion(): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message: 'this version does not support the request',
    hint: 'install the same version on both hosts',
  });
}

function tooManyAttempts(): OperatingError {
  return new OperatingError({
    code: 'too-many-attempts',
    message: 'too many requests from this address had an invalid token',
    hint: 'wait a minute, then use a fresh one from `holdfast token create --local`',
  });
}
