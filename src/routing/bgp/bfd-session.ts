/**
 * One BFD session in asynchronous mode and the active role (RFC 5880, section 6.8).
 *
 * While the agent restarts with BGP graceful restart, the router must go on seeing the BFD session
 * as up. BIRD 2.0 drops the routes whenever the session ends, even in the planned way (AdminDown).
 * So the stopping process *pauses* the session: it tells the router to wait much longer for the
 * next packet (RFC 5882, section 4.3.2.2). The next process *resumes* the session, with the session
 * ID (discriminator) that it finds in the router's packets.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { intBetween, type Prng } from '../../base/prng.ts';
import { type BfdPacket, type BfdState, decodeBfd, encodeBfd } from './bfd-packet.ts';
import type { BfdSettings } from './ports.ts';

/** The shortest transmit interval of a session that is not up. */
const SLOW_INTERVAL_MS: Millis = 1_000;
/**
 * How many intervals a session that may be resumed listens before it sends anything. A new session
 * normally begins with a packet in state Down. If the router still has the previous process's
 * session, that packet would end it, and the router would drop the routes. Listening ends with the
 * router's first packet. It needs this limit, because a passive router without a session sends
 * nothing until it gets a packet.
 */
const LISTEN_INTERVALS = 3;
const Diagnostic = { none: 0, expired: 1, neighborDown: 3, pathDown: 5, adminDown: 7 } as const;

export interface BfdDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly send: (packet: Buffer) => void;
  /**
   * @param hasFailed true if the session was up and has broken. False if the peer has disabled it
   *   on purpose, which is no sign of a failure (RFC 5882, 3.2).
   */
  readonly onChange: (hasFailed: boolean) => void;
}

export class BfdSession {
  readonly #settings: BfdSettings;
  readonly #deps: BfdDeps;
  #discriminator: number;
  #isListening: boolean;
  /** While the session is paused: the longer transmit interval that is advertised to the peer. */
  #pausedTxMs: Millis | null = null;
  #state: BfdState = 'down';
  #diagnostic: number = Diagnostic.none;
  /** The peer's latest packet. It is forgotten if no other follows within the detection time. */
  #remote: BfdPacket | null = null;
  #isPolling = false;
  #sentAt: Millis = Number.NEGATIVE_INFINITY;
  #transmitTimer: Timer | null = null;
  #detectionTimer: Timer | null = null;

  /** @param mayResume the previous process may have paused this session */
  constructor(settings: BfdSettings, deps: BfdDeps, mayResume = false) {
    this.#settings = settings;
    this.#deps = deps;
    this.#discriminator = intBetween(deps.random, 1, 2 ** 31);
    this.#isListening = mayResume;
    const waitMs = mayResume ? LISTEN_INTERVALS * this.#desiredTxMs() : 0;
    this.#transmitTimer = deps.clock.after(waitMs, () => this.#transmit());
  }

  get isUp(): boolean {
    return this.#state === 'up';
  }

  receive(bytes: Buffer): void {
    const packet = decodeBfd(bytes);
    if (packet === null) return;
    if (this.#isListening && packet.state === 'up') {
      this.#discriminator = packet.yourDiscriminator;
      this.#state = 'init';
    }
    if (packet.yourDiscriminator !== 0 && packet.yourDiscriminator !== this.#discriminator) return;
    const previousIntervalMs = this.#intervalMs();
    this.#remote = packet;
    if (packet.final) this.#isPolling = false;
    const receiveMs = Math.max(this.#settings.intervalMs, packet.desiredTxUs / 1_000);
    this.#detectionTimer?.cancel();
    this.#detectionTimer = this.#deps.clock.after(packet.multiplier * receiveMs, () => {
      this.#remote = null;
      this.#enter('down', Diagnostic.expired);
      this.#schedule();
    });
    const next = nextState(this.#state, packet.state);
    this.#enter(next, next === 'down' ? Diagnostic.neighborDown : Diagnostic.none);
    if (packet.poll) this.#send(true);
    if (this.#intervalMs() !== previousIntervalMs) this.#schedule();
  }

  /**
   * Makes the peer wait `forMs` for a packet before it declares a failure. Packets are still sent
   * at the usual rate, in case the one that advertises the longer interval is lost.
   */
  pause(forMs: Millis): void {
    this.#pausedTxMs = Math.max(this.#desiredTxMs(), Math.ceil(forMs / this.#settings.multiplier));
    this.#isPolling = this.isUp;
    if (this.isUp) this.#transmit();
  }

  /**
   * Ends the session with a last packet in `state`: `down` for a failure, or `admin-down` for a
   * planned stop. A paused session sends no such packet, so that the router keeps it up.
   */
  stop(state: 'down' | 'admin-down'): void {
    this.#transmitTimer?.cancel();
    this.#detectionTimer?.cancel();
    if (this.#pausedTxMs !== null) return;
    this.#state = state;
    this.#diagnostic = state === 'down' ? Diagnostic.pathDown : Diagnostic.adminDown;
    this.#send(false);
  }

  #enter(state: BfdState, diagnostic: number): void {
    if (state === this.#state) return;
    const hasFailed = this.isUp && this.#remote?.state !== 'admin-down';
    this.#state = state;
    this.#diagnostic = diagnostic;
    // A session that comes up changes from the slow transmit interval to the configured one. BFD
    // requires a poll sequence to confirm such a change.
    this.#isPolling = this.isUp;
    this.#transmit();
    this.#deps.onChange(hasFailed);
  }

  #desiredTxMs(): Millis {
    return Math.max(this.#settings.intervalMs, this.isUp ? 0 : SLOW_INTERVAL_MS);
  }

  /** Null while the peer wants no periodic packets. */
  #intervalMs(): Millis | null {
    const remote = this.#remote;
    if (remote?.requiredRxUs === 0) return null;
    if (remote?.demand && remote.state === 'up' && this.isUp && !this.#isPolling) return null;
    return Math.max(this.#desiredTxMs(), (remote?.requiredRxUs ?? 0) / 1_000);
  }

  #schedule(): void {
    const { clock, random } = this.#deps;
    const intervalMs = this.#intervalMs();
    this.#transmitTimer?.cancel();
    if (intervalMs === null) return;
    // RFC 5880 requires a random 75 to 100% of the interval, and at most 90% if the multiplier is
    // 1. Using 75 to 90% is valid for every multiplier.
    const dueAt = this.#sentAt + intervalMs * (0.75 + 0.15 * random());
    this.#transmitTimer = clock.after(Math.max(0, dueAt - clock.now()), () => this.#transmit());
  }

  #transmit(): void {
    this.#isListening = false;
    this.#sentAt = this.#deps.clock.now();
    this.#send(false);
    this.#schedule();
  }

  #send(final: boolean): void {
    this.#deps.send(
      encodeBfd({
        state: this.#state,
        diagnostic: this.#diagnostic,
        poll: this.#isPolling && !final,
        final,
        demand: false,
        multiplier: this.#settings.multiplier,
        myDiscriminator: this.#discriminator,
        yourDiscriminator: this.#remote?.myDiscriminator ?? 0,
        desiredTxUs: (this.#pausedTxMs ?? this.#desiredTxMs()) * 1_000,
        requiredRxUs: this.#settings.intervalMs * 1_000,
      }),
    );
  }
}

function nextState(local: BfdState, remote: BfdState): BfdState {
  if (remote === 'admin-down') return 'down';
  if (remote === 'down') return local === 'up' ? 'down' : 'init';
  return local === 'down' && remote === 'up' ? 'down' : 'up';
}
