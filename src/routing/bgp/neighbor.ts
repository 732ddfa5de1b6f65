/** One configured peer: reconnects its BGP session, runs BFD alongside, and reports the state. */

import { Backoff } from '../../base/backoff.ts';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import type { Prng } from '../../base/prng.ts';
import type { BfdSocket } from '../../linux/sockets/bfd-sockets.ts';
import { BfdSession } from './bfd-session.ts';
import { notifications } from './messages.ts';
import type { BgpNetwork } from './network.ts';
import type { BgpPeer } from './ports.ts';
import { connecting, type SessionReport } from './protocol.ts';
import type { RouteTable } from './rib-out.ts';
import { type Failure, Session } from './session.ts';

const retry = { firstMs: 250, maxMs: 3_000, factor: 1.5 };
/** A session that lasted this long resets the backoff. */
const STABLE_AFTER_MS: Millis = 3_000;
/**
 * After a session has failed because of a wrong AS number, routers refuse connections for a while.
 * For this long, the wrong AS number is still reported as the reason, because reporting "refused"
 * would hide the real cause.
 */
const KEEP_MISMATCH_MS: Millis = 300_000;
const BFD_RETRY_MS: Millis = 5_000;

export interface NeighborDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly network: BgpNetwork;
  readonly routes: () => RouteTable;
  readonly isRestarting: () => boolean;
  readonly onChange: () => void;
}

export class Neighbor {
  readonly #peer: BgpPeer;
  readonly #deps: NeighborDeps;
  #session: Session | null = null;
  /** Null while established. */
  #failure: Failure | null = connecting;
  #changedAt: Millis = 0;
  readonly #delays: Backoff;
  #retryTimer: Timer;
  /**
   * The BFD session, which is kept when BGP reconnects. Restarting it would make the router drop
   * the new BGP session.
   */
  #bfd: {
    readonly session: BfdSession;
    readonly socket: BfdSocket;
    /** The addresses of both ends. */
    readonly ends: string;
  } | null = null;
  /**
   * Whether the previous BGP process may have left a BFD session up for a graceful restart, which
   * this neighbor should then resume. The constructor records this, because BFD starts only with
   * the first connection, and by then the agent may no longer count as restarting.
   */
  readonly #mayResumeBfd: boolean;
  #bfdError: { readonly message: string; readonly retryTimer: Timer } | null = null;

  constructor(peer: BgpPeer, deps: NeighborDeps) {
    this.#peer = peer;
    this.#deps = deps;
    this.#mayResumeBfd = peer.restartMs !== undefined && deps.isRestarting();
    this.#delays = new Backoff(retry, deps.random);
    this.#retryTimer = deps.clock.after(0, () => this.#connect());
  }

  report(): SessionReport {
    const bfd = this.#bfd?.session.isUp ? 'up' : 'down';
    const offersRestart = this.#failure === null && this.#peer.restartMs !== undefined;
    return {
      peer: this.#peer.address,
      reason: this.#failure?.reason ?? null,
      detail: this.#failure?.detail ?? this.#bfdError?.message ?? null,
      families: this.#session?.families ?? [],
      bfd: this.#peer.bfd === undefined ? 'off' : bfd,
      ...(offersRestart && { gracefulRestart: this.#session?.keepsRoutes === true }),
      prefixes: this.#session?.prefixes ?? 0,
    };
  }

  sync(): void {
    this.#session?.sync();
  }

  /**
   * Begins a graceful restart: closes the session without a NOTIFICATION, so that the router keeps
   * the routes. Does nothing if either side does not use graceful restart.
   */
  beginRestart(): void {
    const { restartMs } = this.#peer;
    if (restartMs === undefined || this.report().gracefulRestart === false) return;
    this.#bfd?.session.pause(restartMs);
    this.#retryTimer.cancel();
    this.#session?.close();
    this.#session = null;
    this.#failure = connecting;
  }

  /** @param failure the reason for the stop; absent if the stop is planned */
  stop(failure?: Failure): void {
    this.#retryTimer.cancel();
    this.#session?.close(failure ? notifications.bfdDown : notifications.shutdown);
    this.#session = null;
    this.#stopBfd(failure ? 'down' : 'admin-down');
    this.#failure = failure ?? connecting;
  }

  #connect(): void {
    try {
      this.#session = new Session(this.#peer, {
        ...this.#deps,
        onEstablished: () => this.#setFailure(null),
        onFailure: (failure) => this.#reconnect(failure),
      });
    } catch (error) {
      const reason = errorCode(error) === 'no-route' ? 'unreachable' : 'local-error';
      this.#reconnect({ reason, detail: describeError(error) });
      return;
    }
    this.#startBfd(this.#session.localAddress, this.#session.peerAddress);
  }

  #reconnect(failure: Failure): void {
    const { clock } = this.#deps;
    const ageMs = clock.now() - this.#changedAt;
    if (this.#failure === null && ageMs > STABLE_AFTER_MS) this.#delays.reset();
    this.#session = null;
    this.#retryTimer = clock.after(this.#delays.next(), () => this.#connect());
    const hidesCause = this.#failure?.reason === 'as-mismatch' && failure.reason === 'refused';
    if (!hidesCause || ageMs > KEEP_MISMATCH_MS) this.#setFailure(failure);
  }

  #setFailure(failure: Failure | null): void {
    this.#failure = failure;
    this.#changedAt = this.#deps.clock.now();
    this.#deps.onChange();
  }

  #startBfd(source: string, address: string): void {
    const ends = `${source} ${address}`;
    const { clock, random, network } = this.#deps;
    if (this.#peer.bfd === undefined || this.#bfd?.ends === ends) return;
    this.#stopBfd('admin-down');
    try {
      const socket = network.openBfd({ ...this.#peer, address }, source, (packet) =>
        session.receive(packet),
      );
      const session: BfdSession = new BfdSession(
        this.#peer.bfd,
        {
          clock,
          random,
          send: (packet) => socket.send(packet),
          onChange: (hasFailed) => this.#bfdChanged(hasFailed),
        },
        this.#mayResumeBfd,
      );
      this.#bfd = { session, socket, ends };
    } catch (error) {
      const retryTimer = clock.after(BFD_RETRY_MS, () => this.#startBfd(source, address));
      this.#bfdError = { message: describeError(error), retryTimer };
    }
  }

  #bfdChanged(hasFailed: boolean): void {
    if (hasFailed && this.#failure === null) {
      this.#session?.close(notifications.bfdDown);
      this.#reconnect({ reason: 'bfd-down', detail: 'BFD detected a failure' });
    } else this.#deps.onChange();
  }

  #stopBfd(state: 'down' | 'admin-down'): void {
    this.#bfdError?.retryTimer.cancel();
    this.#bfdError = null;
    this.#bfd?.session.stop(state);
    this.#bfd?.socket.close();
    this.#bfd = null;
  }
}
