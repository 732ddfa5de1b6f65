/**
 * A listener that can be closed and reopened on the same port. It is closed while no backend
 * accepts TCP, so that clients get "connection refused" and can fail over, instead of being
 * accepted and then reset. The kernel redirects the VIP's clients to this local port, so a bound
 * socket that does not listen reserves the port meanwhile.
 */
import { OperatingError } from '../../base/errors.ts';
import type { Fd, ListenerSockets } from '../tcp/sockets.ts';
import type { FrontendProxy } from './proxy.ts';

export interface ListenerOptions {
  /** Tried first, so that a new worker takes over the port of the dead one; 0: any. */
  readonly preferredPort: number;
  /** Whether the listener may use any other port if the preferred one is taken. */
  readonly mayMove: boolean;
  readonly sockets: ListenerSockets;
  /** Receives the accepted clients. */
  readonly proxy: FrontendProxy;
  /** The listener could not be opened; {@link Listener.open} may be tried again. */
  readonly onError: (error: unknown) => void;
}

export class Listener {
  readonly #options: ListenerOptions;
  #placeholder: Fd | null = null;
  #port: number;
  #mayMove: boolean;
  /** The listening socket, which the proxy closes. */
  #listener: Fd | null = null;

  constructor(options: ListenerOptions) {
    this.#options = options;
    this.#port = options.preferredPort;
    this.#mayMove = options.mayMove;
  }

  /** The local port, for the redirect; 0 until one is bound. */
  get port(): number {
    return this.#port;
  }

  get isOpen(): boolean {
    return this.#listener !== null;
  }

  /** Binds a port without listening. Failures go to `onError`. */
  claim(): void {
    if (this.#placeholder !== null) return;
    try {
      const { fd, port } = this.#claimSome();
      this.#placeholder = fd;
      this.#port = port;
    } catch (error) {
      this.#options.onError(error);
    }
  }

  /**
   * Listens on every address of this host. {@link isOpen} shows the result, and failures go to
   * `onError`.
   */
  open(): void {
    if (this.#listener !== null) return;
    this.claim();
    if (this.#placeholder === null) return;
    try {
      this.#options.proxy.checkReady?.();
      const listener = this.#options.sockets.listen(this.#port);
      this.#letIn(listener);
      this.#listener = listener;
    } catch (error) {
      this.#options.onError(error);
    }
  }

  #letIn(listener: Fd): void {
    try {
      this.#options.proxy.open(listener);
    } catch (error) {
      this.#options.sockets.close(listener);
      throw error;
    }
  }

  /** Refuses new clients from now on; those that are connected stay. */
  shut(): void {
    if (this.#listener === null) return;
    this.#options.sockets.refuse(this.#listener);
    this.#options.proxy.shut();
    this.#listener = null;
  }

  /**
   * Moves to `port`, which the lead worker has chosen for all workers. The listener is closed after
   * a move. Returns whether the port changed.
   */
  follow(port: number, mayMove: boolean): boolean {
    this.#mayMove = mayMove;
    if (port === 0 || port === this.#port) return false;
    this.close();
    this.#port = port;
    this.claim();
    return true;
  }

  /** Like {@link shut}, but also releases the port. */
  close(): void {
    this.shut();
    if (this.#placeholder !== null) this.#options.sockets.close(this.#placeholder);
    this.#placeholder = null;
  }

  /** If another process has taken the port, binds a different one, and the redirect follows. */
  #claimSome(): { readonly fd: Fd; readonly port: number } {
    const { sockets } = this.#options;
    try {
      return sockets.claim(this.#port);
    } catch (error) {
      const isTaken = error instanceof OperatingError && error.code === 'port-in-use';
      if (!isTaken || this.#port === 0 || !this.#mayMove) throw error;
      return sockets.claim(0);
    }
  }
}
