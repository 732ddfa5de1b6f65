/**
 * Changes an installed table without blocking the lease's thread. Even a small change can take nft
 * long: it first reads the whole ruleset, and waits for the transactions of other programs.
 */
import { nft } from './nft.ts';

export interface Update {
  /** Must replace the result of any earlier update, and must fail if the table is missing. */
  readonly script: string;
  /** What the table covers afterwards: addresses, in whatever form the owner asks for them. */
  readonly addresses: ReadonlySet<string>;
  /** Like `onFailure`, called only if nothing has superseded this update. */
  readonly onSuccess?: () => void;
  readonly onFailure: (error: unknown) => void;
}

export class BackgroundUpdates {
  readonly #run: (script: string) => Promise<void>;
  #covered: ReadonlySet<string> = new Set();
  #running: Update | null = null;
  #next: Update | null = null;
  /** The table was replaced or removed since the running update began. */
  #isOutdated = false;

  constructor(run: (script: string) => Promise<void> = nft) {
    this.#run = run;
  }

  get isIdle(): boolean {
    return this.#running === null;
  }

  /** Whether an update is in progress before, during or after which `address` is not covered. */
  lags(address: string): boolean {
    if (this.#running === null) return false;
    return !this.#covered.has(address) || !this.#running.addresses.has(address);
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
        await this.#run(update.script);
        this.#covered = update.addresses;
        if (!this.#isOutdated && this.#next === null) update.onSuccess?.();
      } catch (error) {
        if (!this.#isOutdated && this.#next === null) update.onFailure(error);
      }
    }
    this.#running = null;
  }
}
