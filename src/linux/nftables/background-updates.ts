/**
 * Changes an installed nftables table without blocking the thread that renews the lease. Even a
 * small change can take nft long: it first reads the whole ruleset, and waits for the transactions
 * of other programs. The table *covers* an address if it has the rules for that address.
 */

/** An asynchronous change of the table. `signal` is aborted when its result is no longer wanted. */
export type Step = (signal: AbortSignal) => Promise<void>;

export interface Update {
  /**
   * An optional first step, for a part of the change that cannot wait. It aborts any running update
   * and starts at once, unless another urgent step is still running. Whether it succeeds is
   * ignored, because `run` follows it and must make the same change again.
   */
  readonly urgent?: Step;
  /**
   * Writes the change. It must produce the wanted table whatever earlier updates have left there.
   */
  readonly run: Step;
  /**
   * The addresses that the table covers after this update, written as the caller will later pass
   * them to `covers` and `lags`.
   */
  readonly addresses: ReadonlySet<string>;
  /**
   * Called when the update has succeeded. Neither this nor `onFailure` is called if a newer update
   * has superseded this one.
   */
  readonly onSuccess?: () => void;
  readonly onFailure: (error: unknown) => void;
}

export class BackgroundUpdates {
  #covered: ReadonlySet<string> = new Set();
  #running: Update | null = null;
  #next: Update | null = null;
  /**
   * Aborts the running update. That happens when the table is written in another way, such as by an
   * urgent step, while the update runs.
   */
  #current = new AbortController();
  #urgent: { readonly abort: AbortController; readonly done: Promise<void> } | null = null;
  #nextUrgent: Step | null = null;

  get isIdle(): boolean {
    return this.#running === null;
  }

  /**
   * Whether `address` must wait: an update is running, and the table either does not cover the
   * address yet or will not cover it afterwards.
   */
  lags(address: string): boolean {
    return this.#running !== null && !this.covers(address);
  }

  /** Whether `address` is covered now, and also after the update in progress. */
  covers(address: string): boolean {
    return this.#covered.has(address) && this.#running?.addresses.has(address) !== false;
  }

  /** Queues an update. It replaces any queued update that has not begun. */
  request(update: Update): void {
    if (update.urgent !== undefined) {
      this.#current.abort();
      this.#covered = this.#covered.intersection(update.addresses);
      this.#nextUrgent = update.urgent;
      if (this.#urgent === null) this.#startUrgent();
    }
    this.#next = update;
    if (this.#running === null) void this.#drain();
  }

  /**
   * Aborts the running update. It may or may not have taken effect, so the caller must request
   * another update to bring the table into a known state.
   */
  abortRunning(): void {
    this.#current.abort();
  }

  /**
   * Tells this queue that its caller has replaced or removed the table directly, or has found it
   * missing. Updates in progress are aborted.
   *
   * @param current describes what the table holds now. If an update was running, it may still
   *   overwrite the table, so `current` is run after it.
   */
  reset(current: Update | null): void {
    this.#covered = current?.addresses ?? new Set();
    this.#current.abort();
    this.#urgent?.abort.abort();
    this.#nextUrgent = null;
    this.#next = this.#running === null ? null : current;
  }

  #startUrgent(): void {
    const step = this.#nextUrgent;
    [this.#urgent, this.#nextUrgent] = [null, null];
    if (step === null) return;
    const abort = new AbortController();
    const next = (): void => this.#startUrgent();
    this.#urgent = { abort, done: step(abort.signal).then(next, next) };
  }

  async #drain(): Promise<void> {
    for (let update = this.#next; update !== null; update = this.#next) {
      [this.#running, this.#next, this.#current] = [update, null, new AbortController()];
      const { signal } = this.#current;
      try {
        while (this.#urgent !== null) await this.#urgent.done;
        signal.throwIfAborted();
        await update.run(signal);
        // An aborted update may have committed before or after the write that superseded it, so
        // only the addresses that both cover are certain.
        this.#covered = signal.aborted
          ? this.#covered.intersection(update.addresses)
          : update.addresses;
        if (!signal.aborted && this.#next === null) update.onSuccess?.();
      } catch (error) {
        // The failed update may have taken effect in part, so only the addresses that were covered
        // both before it and by it are certain.
        this.#covered = this.#covered.intersection(update.addresses);
        if (!signal.aborted && this.#next === null) update.onFailure(error);
      }
    }
    this.#running = null;
  }
}
