/**
 * Changes an installed table without blocking the lease's thread. Even a small change can take nft
 * long: it first reads the whole ruleset, and waits for the transactions of other programs.
 */

export interface Update {
  /** Must replace the result of any earlier update, and must fail if the table is missing. */
  readonly run: () => Promise<void>;
  /** What the table covers afterwards: addresses, in whatever form the owner asks for them. */
  readonly addresses: ReadonlySet<string>;
  /** Like `onFailure`, called only if nothing has superseded this update. */
  readonly onSuccess?: () => void;
  readonly onFailure: (error: unknown) => void;
}

export class BackgroundUpdates {
  #covered: ReadonlySet<string> = new Set();
  #running: Update | null = null;
  #next: Update | null = null;
  /** The table was replaced or removed since the running update began. */
  #isOutdated = false;

  get isIdle(): boolean {
    return this.#running === null;
  }

  /** Whether an update is in progress before, during or after which `address` is not covered. */
  lags(address: string): boolean {
    return this.#running !== null && !this.covers(address);
  }

  /** Whether `address` is covered now, and also after the update in progress. */
  covers(address: string): boolean {
    return this.#covered.has(address) && this.#running?.addresses.has(address) !== false;
  }

  /** Replaces an update that has not begun. */
  request(update: Update): void {
    this.#next = update;
    if (this.#running === null) void this.#drain();
  }

  /**
   * The owner has replaced or removed the table itself.
   *
   * @param current what the table holds now; repeated if a running update may overwrite it
   */
  reset(current: Update | null): void {
    this.#covered = current?.addresses ?? new Set();
    this.#isOutdated = this.#running !== null;
    this.#next = this.#isOutdated ? current : null;
  }

  async #drain(): Promise<void> {
    for (let update = this.#next; update !== null; update = this.#next) {
      [this.#running, this.#next, this.#isOutdated] = [update, null, false];
      try {
        await update.run();
        // An outdated update may have run before the table was replaced, or after.
        this.#covered = this.#isOutdated
          ? this.#covered.intersection(update.addresses)
          : update.addresses;
        if (!this.#isOutdated && this.#next === null) update.onSuccess?.();
      } catch (error) {
        // It may have taken effect in part.
        this.#covered = this.#covered.intersection(update.addresses);
        if (!this.#isOutdated && this.#next === null) update.onFailure(error);
      }
    }
    this.#running = null;
  }
}
