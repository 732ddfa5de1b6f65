/**
 * Remembers which VIPs the cluster has held recently, to tell a failover from a first claim.
 *
 * Suppose that a printer has been given the VIP's address, and that the holder n1 dies. n2 has seen
 * n1 answer for the VIP seconds ago, so clients rely on the VIP, and n2 claims it in spite of the
 * printer. If the cluster starts after a week instead, the address may be the printer's by right.
 *
 * The times are also kept in a file, because the only voter of a cluster has no other member to
 * observe after a restart.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';

/** How long a VIP counts as recently held. That is long enough for most hosts to reboot. */
export const RECENT_MS: Millis = 300_000;
const SAVE_EVERY_MS: Millis = 30_000;
/** A VIP that is not in the file yet is saved after this time, when its claim is over. */
const SAVE_NEW_MS: Millis = 100;

export interface RecentVipsDeps {
  readonly clock: Clock;
  readonly holds: (address: string) => boolean;
  /** Has a line for each VIP, with its address and a wall-clock time. `write` must not block. */
  readonly recentFile?: { read(): string | null; write(text: string): void } | undefined;
}

/** Invariant: once a VIP was noted, a save is scheduled until none is recent, or until `stop`. */
export class RecentVips {
  readonly #deps: RecentVipsDeps;
  /** By VIP, when it was last known to be the cluster's, on the monotonic clock. */
  readonly #notedAt = new Map<string, Millis>();
  #timer: Timer | null = null;

  constructor(deps: RecentVipsDeps) {
    this.#deps = deps;
    for (const line of deps.recentFile?.read()?.split('\n') ?? []) {
      const [address = '', wallMs] = line.split(' ');
      const ageMs = deps.clock.wallNow() - Number(wallMs);
      if (ageMs >= 0) this.#notedAt.set(address, deps.clock.now() - ageMs);
    }
  }

  has(address: string): boolean {
    const at = this.#notedAt.get(address);
    return (
      this.#deps.holds(address) || (at !== undefined && this.#deps.clock.now() - at < RECENT_MS)
    );
  }

  note(address: string): void {
    if (this.#timer === null || !this.#notedAt.has(address)) this.#saveAfter(SAVE_NEW_MS);
    this.#notedAt.set(address, this.#deps.clock.now());
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #saveAfter(delayMs: Millis): void {
    this.#timer?.cancel();
    this.#timer = this.#deps.clock.after(delayMs, () => this.#save());
  }

  #save(): void {
    const { clock, holds, recentFile } = this.#deps;
    const [now, wallMs] = [clock.now(), clock.wallNow()];
    for (const address of this.#notedAt.keys()) {
      if (holds(address)) this.#notedAt.set(address, now);
      else if (!this.has(address)) this.#notedAt.delete(address);
    }
    const lines = [...this.#notedAt].map(
      ([vip, at]) => `${vip} ${Math.floor(wallMs - now + at)}\n`,
    );
    recentFile?.write(lines.join(''));
    this.#timer = null;
    if (lines.length > 0) this.#saveAfter(SAVE_EVERY_MS);
  }
}
