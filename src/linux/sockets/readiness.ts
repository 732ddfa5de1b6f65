/**
 * Reports when sockets that Node cannot poll become readable. The kernel raises SIGIO for them
 * (O_ASYNC in fcntl(2)), so an idle host uses no CPU. Under load, this switches to polling at a
 * fixed interval until the sockets are quiet again.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { check, controlFd } from '../libc.ts';

/** fcntl(2) */
const F_GETFL = 3;
const F_SETFL = 4;
const F_SETOWN = 8;
const O_ASYNC = 0x2000;

/** All watches are polled on SIGIO, because the signal does not identify the socket. */
const watches = new Set<ReadinessWatch>();

export interface ReadinessDeps {
  readonly clock: Clock;
  /** The polling interval under load. */
  readonly everyMs: Millis;
  /** Reads a batch of pending data; returns whether there was any. */
  readonly poll: () => boolean;
}

export class ReadinessWatch {
  readonly #deps: ReadinessDeps;
  readonly #fds = new Set<number>();
  #foundAt: Millis = Number.NEGATIVE_INFINITY;
  /**
   * The timer of the next poll. It is set only under load, when the sockets' signals are disabled
   * and they are polled at a fixed interval instead.
   */
  #timer: Timer | null = null;

  constructor(deps: ReadinessDeps) {
    this.#deps = deps;
    // The handler is never removed, because an unhandled SIGIO would kill the process.
    if (process.listenerCount('SIGIO', onSignal) === 0) process.on('SIGIO', onSignal);
    watches.add(this);
  }

  /** Calls `poll` whenever `fd` becomes readable. */
  add(fd: number): void {
    check(controlFd(fd, F_SETOWN, process.pid), 'enable signals on a socket');
    this.#fds.add(fd);
    if (this.#timer !== null) return;
    setAsync(fd, true);
    // Poll once now, because data that arrived before the signal was enabled has raised no signal.
    this.#deps.clock.after(0, () => this.signaled());
  }

  /** Stops watching `fd`. Call this before closing it. */
  remove(fd: number): void {
    this.#fds.delete(fd);
  }

  close(): void {
    watches.delete(this);
    this.#timer?.cancel();
    this.#timer = null;
    this.#fds.clear();
  }

  signaled(): void {
    if (this.#fds.size === 0 || this.#timer !== null || !this.#deps.poll()) return;
    const { clock, everyMs, poll } = this.#deps;
    const now = clock.now();
    const isBusy = now - this.#foundAt < everyMs;
    this.#foundAt = now;
    // If the poll found data, keep polling. It reads only one batch, and any data that is left
    // would raise no new signal.
    if (poll() || isBusy) this.#takeTurns();
  }

  /** Switches from signals to polling at a fixed interval, until a poll finds nothing. */
  #takeTurns(): void {
    for (const fd of this.#fds) setAsync(fd, false);
    this.#pollLater();
  }

  #pollLater(): void {
    this.#timer = this.#deps.clock.after(this.#deps.everyMs, () => {
      this.#timer = null;
      if (this.#deps.poll()) {
        this.#pollLater();
        return;
      }
      for (const fd of this.#fds) setAsync(fd, true);
      // Poll once more, because data that arrived after the last poll, but before the signals were
      // enabled again, has raised no signal.
      this.signaled();
    });
  }
}

function onSignal(): void {
  for (const watch of watches) watch.signaled();
}

function setAsync(fd: number, isOn: boolean): void {
  const flags = check(controlFd(fd, F_GETFL, 0), 'read the flags of a socket');
  const wanted = isOn ? flags | O_ASYNC : flags & ~O_ASYNC;
  check(controlFd(fd, F_SETFL, wanted), 'switch the signals of a socket');
}
