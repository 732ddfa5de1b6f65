/** The operations of `issue.ts` that a running agent needs, without loading the X.509 library. */

import type { Clock, Millis, Timer } from '../base/clock.ts';
import { OperatingError, type OperatingErrorInit } from '../base/errors.ts';
import { type Child, spawn } from '../process/child.ts';
import { entryPath } from '../process/entries.ts';
import { Requests } from '../process/requests.ts';
import { threadHost } from '../process/thread-host.ts';
import type * as issue from './issue.ts';

type Operation = 'createRequest' | 'issueNodeCertificate' | 'requestKeyHash';

export type Issuer = <K extends Operation>(
  operation: K,
  input: Parameters<(typeof issue)[K]>[0],
) => Promise<string>;

export interface IssuerCall {
  readonly id: number;
  readonly operation: Operation;
  readonly input: Parameters<Issuer>[1];
}

export interface IssuerReply {
  readonly id: number;
  readonly result: string | OperatingErrorInit;
}

/**
 * The thread ends after this long without a call, which frees its memory. It does not end at once,
 * because hosts tend to join together, and each would have to wait for a new thread.
 */
const IDLE_MS: Millis = 3_000;

/**
 * Runs the X.509 library on the calling thread. Loading the library can block that thread for
 * longer than a lease lasts, so a running agent uses {@link IssuerThread} instead.
 */
export const inlineIssuer: Issuer = async (operation, input) =>
  (await import('./issue.ts'))[operation](input as never);

/** Runs the library in a thread that exists only while it is in use. */
export class IssuerThread {
  readonly #clock: Clock;
  readonly #requests = new Requests<IssuerReply['result']>();
  #thread: Child<IssuerCall, IssuerReply> | null = null;
  #idleTimer: Timer | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  readonly call: Issuer = async (operation, input) => {
    this.#idleTimer?.cancel();
    this.#thread ??= this.#start();
    const result = await this.#requests.request((id) =>
      this.#thread?.send({ id, operation, input }),
    );
    if (typeof result !== 'string') throw new OperatingError(result);
    return result;
  };

  /** Rejects the pending calls. A later call starts a new thread. */
  stop(reason = 'the agent is stopping'): void {
    this.#idleTimer?.cancel();
    this.#thread?.kill();
    this.#thread = null;
    const message = `cannot issue a certificate: ${reason}`;
    this.#requests.settleAll({ code: 'internal', message });
  }

  #start(): Child<IssuerCall, IssuerReply> {
    const thread = spawn<IssuerCall, IssuerReply>(threadHost(entryPath('issuer')));
    thread.onExit((reason) => {
      if (thread === this.#thread) this.stop(`its thread ${reason}`);
    });
    thread.onMessage(({ id, result }) => {
      if (!this.#requests.settle(id, result) || !this.#requests.isIdle) return;
      this.#idleTimer = this.#clock.after(IDLE_MS, () => this.stop());
    });
    return thread;
  }
}
