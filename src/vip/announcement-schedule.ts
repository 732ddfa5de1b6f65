/**
 * Says when a held VIP is next announced. A single announcement can be lost, so a claim is followed
 * by a *burst* of several. After the burst, periodic *refreshes* correct any neighbor that still
 * has the wrong MAC address. The caller sets the timer, and checks that the VIP is still held.
 */
import type { Millis } from '../base/clock.ts';

/**
 * When the announcements of a burst are sent, counted from the claim. The later ones help if the
 * switch port was still coming up, and has dropped the first ones.
 */
const BURST_MS: readonly Millis[] = [0, 100, 500, 1000, 2000];
/**
 * The interval between refreshes. It is shorter than the 15 to 45 s for which a Linux host trusts a
 * cached MAC address.
 */
const REFRESH_MS: Millis = 10_000;

export class AnnouncementSchedule {
  #start: Millis;
  /** How many announcements have been sent or skipped. */
  #passed = 0;

  constructor(claimedAt: Millis) {
    this.#start = claimedAt;
  }

  /** Repeats the burst. */
  restart(now: Millis): void {
    this.#start = now;
    this.#passed = 0;
  }

  /** The part of the schedule to which the next announcement belongs. */
  get stage(): 'first' | 'burst' | 'refresh' {
    if (this.#passed === 0) return 'first';
    return this.#passed < BURST_MS.length ? 'burst' : 'refresh';
  }

  nextDeadline(): Millis {
    return this.#start + offsetOf(this.#passed);
  }

  /**
   * Whether an announcement is due. If so, the schedule advances, and the caller must send it. If
   * several are overdue, as after a stall, one announcement stands for all of them.
   *
   * @param slowdown multiplies the time until the next refresh
   */
  due(now: Millis, slowdown = 1): boolean {
    if (now < this.nextDeadline()) return false;
    while (now >= this.nextDeadline()) this.#passed++;
    if (this.#passed >= BURST_MS.length) this.#passed += slowdown - 1;
    return true;
  }
}

function offsetOf(announcement: number): Millis {
  const inBurst = BURST_MS[announcement];
  if (inBurst !== undefined) return inBurst;
  const last = BURST_MS.length - 1;
  return (BURST_MS[last] ?? 0) + (announcement - last) * REFRESH_MS;
}
