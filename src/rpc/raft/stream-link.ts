/**
 * A stream to one peer that reconnects with backoff until it is closed. Messages are dropped while
 * it is down or congested: Raft resends what matters, and a queue for a dead peer would hold only
 * stale messages.
 */
import { Backoff, type BackoffOptions } from '../../base/backoff.ts';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import { OtherNodeError } from '../tls/client.ts';
import type { DialedStream, DialOptions } from './dialed-stream.ts';

const redialDelays: BackoffOptions = { firstMs: 50, maxMs: 500 };

/**
 * The delay before the next attempt if a node other than our peer has answered at the peer's
 * address. That other node may belong to a cluster that this host is about to join, and it limits
 * the handshakes from each source address. Faster attempts would use up this host's allowance, so
 * the join would fail. If our peer returns meanwhile, it connects to us, which ends the delay.
 */
const OTHER_NODE_DELAY_MS: Millis = 10_000;

/**
 * How long an attempt to open the stream may take, including TCP, TLS, HTTP/2 and the peer's
 * acceptance. The limit doubles after each timeout. With a fixed limit, a very slow host would
 * spend all its time on handshakes that never finish.
 */
const OPEN_TIMEOUT_MS: Millis = 1_000;
const MAX_OPEN_TIMEOUT_MS: Millis = 8_000;

/** A stream that stays open this long resets the backoff. */
const PROVEN_AFTER_MS: Millis = 1_000;

/** How long `close` waits for the peer to acknowledge the last messages. */
const CLOSE_GRACE_MS: Millis = 200;

export interface StreamEvents extends Pick<DialOptions, 'onEnd' | 'preflight'> {
  readonly onOpen: () => void;
}

export interface StreamLinkOptions {
  readonly clock: Clock;
  readonly random: Prng;
  readonly dial: (events: StreamEvents) => DialedStream;
  /** Limits on the messages that have been written, but that the connection has not taken yet. */
  readonly maxPendingMessages: number;
  readonly maxPendingBytes: number;
  readonly onOpen: () => void;
  /** The stream was open and no longer is, so messages may have been lost. */
  readonly onLost: () => void;
  /** An attempt failed, or an open stream broke. */
  readonly onFailure: (error: Error) => void;
}

type State =
  | { readonly kind: 'waiting'; readonly timer: Timer }
  | { readonly kind: 'dialling'; readonly stream: DialedStream; readonly timer: Timer }
  | { readonly kind: 'open'; readonly stream: DialedStream; readonly since: Millis }
  | { readonly kind: 'closed' };

export class StreamLink {
  readonly #options: StreamLinkOptions;
  readonly #delays: Backoff;
  #state: State = { kind: 'closed' };
  #pendingMessages = 0;
  #pendingBytes = 0;
  /**
   * Set when the peer has not answered. The next attempt then first checks, with a short timeout,
   * that the peer's host accepts a TCP connection. That check is called the preflight.
   */
  #preflightFirst = false;
  #openTimeoutMs = OPEN_TIMEOUT_MS;
  /**
   * The old stream, while {@link redial} replaces it. Messages go on using it until the new stream
   * is open, because the peer may only be slow. Its handshake is then slow too, and the votes of an
   * election cannot wait for that.
   */
  #former: DialedStream | null = null;

  constructor(options: StreamLinkOptions) {
    this.#options = options;
    this.#delays = new Backoff(redialDelays, options.random);
    this.#dial();
  }

  get open(): boolean {
    return this.#state.kind === 'open';
  }

  /** Whether {@link send} has a stream to the peer, even one that {@link redial} is replacing. */
  get canSend(): boolean {
    return this.#way !== null;
  }

  /** Returns true if `bytes` were handed to the connection, and false if they were dropped. */
  send(bytes: Uint8Array): boolean {
    const way = this.#way;
    if (way === null) return false;
    const { maxPendingMessages, maxPendingBytes } = this.#options;
    if (this.#pendingMessages >= maxPendingMessages) return false;
    if (this.#pendingBytes + bytes.length > maxPendingBytes) return false;
    this.#pendingMessages += 1;
    this.#pendingBytes += bytes.length;
    way.write(bytes, () => {
      // Ignore callbacks from a replaced connection.
      if (this.#way !== way) return;
      this.#pendingMessages -= 1;
      this.#pendingBytes -= bytes.length;
    });
    return true;
  }

  /** Opens a new connection to replace the current one. */
  redial(): void {
    if (this.#state.kind !== 'open') return;
    this.#former = this.#state.stream;
    this.#preflightFirst = true;
    this.#options.onLost();
    this.#dial();
  }

  /** The peer has just connected to us, so skip any backoff or preflight and dial now. */
  nudge(): void {
    const state = this.#state;
    const isPreflighting = state.kind === 'dialling' && this.#preflightFirst;
    if (state.kind !== 'waiting' && !isPreflighting) return;
    state.timer.cancel();
    if (state.kind === 'dialling') state.stream.abandon();
    this.#preflightFirst = false;
    this.#dial();
  }

  /** Closes permanently, once sent messages are delivered or {@link CLOSE_GRACE_MS} has elapsed. */
  close(): Promise<void> {
    const state = this.#state;
    this.#state = { kind: 'closed' };
    this.#forget();
    if (state.kind === 'waiting' || state.kind === 'dialling') state.timer.cancel();
    if (state.kind === 'dialling') state.stream.abandon();
    if (state.kind !== 'open') return Promise.resolve();
    return new Promise((resolve) => {
      const done = (): void => {
        timer.cancel();
        state.stream.abandon();
        resolve();
      };
      const timer = this.#options.clock.after(CLOSE_GRACE_MS, done);
      state.stream.end(done);
    });
  }

  get #way(): DialedStream | null {
    return this.#state.kind === 'open' ? this.#state.stream : this.#former;
  }

  #forget(): void {
    this.#former?.abandon();
    this.#former = null;
  }

  #dial(): void {
    const { clock, dial } = this.#options;
    const stream = dial({
      preflight: this.#preflightFirst,
      onOpen: () => this.#opened(),
      onEnd: (error) => {
        if (stream === this.#former) {
          this.#former = null;
          return;
        }
        const met = this.#state.kind === 'dialling' || this.#state.kind === 'open';
        if (met) this.#failed(error ?? new Error('ended by the peer'));
      },
    });
    const timer = clock.after(this.#openTimeoutMs, () => {
      stream.abandon();
      this.#preflightFirst = true;
      this.#openTimeoutMs = Math.min(2 * this.#openTimeoutMs, MAX_OPEN_TIMEOUT_MS);
      this.#failed(new Error('no answer'));
    });
    this.#state = { kind: 'dialling', stream, timer };
  }

  #opened(): void {
    if (this.#state.kind !== 'dialling') return;
    const { stream, timer } = this.#state;
    timer.cancel();
    // If this stream replaces an older one, report that the last messages on the older one may have
    // been lost.
    if (this.#former !== null) this.#options.onLost();
    this.#forget();
    this.#preflightFirst = false;
    this.#openTimeoutMs = OPEN_TIMEOUT_MS;
    this.#pendingMessages = 0;
    this.#pendingBytes = 0;
    this.#state = { kind: 'open', stream, since: this.#options.clock.now() };
    this.#options.onOpen();
  }

  #failed(error: Error): void {
    const { clock } = this.#options;
    const before = this.#state;
    if (before.kind === 'dialling') before.timer.cancel();
    if (before.kind === 'open' && clock.now() - before.since >= PROVEN_AFTER_MS) {
      this.#delays.reset();
    }
    const delayMs = error instanceof OtherNodeError ? OTHER_NODE_DELAY_MS : this.#delays.next();
    const timer = clock.after(delayMs, () => this.#dial());
    this.#state = { kind: 'waiting', timer };
    this.#options.onFailure(error);
    if (before.kind === 'open') this.#options.onLost();
  }
}
