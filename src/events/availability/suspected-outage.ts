/**
 * Derives the length of one VIP's outage from probe results. Pure.
 *
 * If the holder released the VIP, the outage begins at that release. If the holder stopped sending
 * heartbeats, it begins at the last heartbeat. If neither happened, it begins at the first failed
 * probe. Fewer than `MIN_FAILED_PROBES` lost probes are not enough to show an outage.
 */
import type { Millis } from '../../base/clock.ts';

export interface Outage {
  readonly from: Millis;
  readonly to: Millis;
  /** Why the probes failed. */
  readonly why: string;
  /** The reason code of `why`, if it has one. */
  readonly code?: string;
}

/** Consecutive failed probes that make an outage. */
const MIN_FAILED_PROBES = 3;

export class SuspectedOutage {
  /** When the holder was last known to be healthy; null if it is not suspected. */
  #healthyAt: Millis | null = null;
  /** The VIP was released, so no probe is needed to confirm the outage. */
  #isGone = false;
  /** The times of the first probes since the last success. */
  #probes: readonly Millis[] = [];
  #answeredAt: Millis = Number.NEGATIVE_INFINITY;
  #failure: Pick<Outage, 'why' | 'code'> = { why: 'no answer' };
  #whyGone: string | null = null;
  /** How long this process was stalled, which does not count as downtime. */
  #stalledMs: Millis = 0;

  /** The holder released the VIP at `at`. */
  gone(at: Millis, why: string): void {
    this.#healthyAt = this.#beginning ?? Math.max(at, this.#answeredAt);
    this.#isGone = true;
    this.#whyGone ??= why;
  }

  /** The holder's last heartbeat was at `at`. */
  silentSince(at: Millis): void {
    if (this.#beginning === null) this.#healthyAt = Math.max(at, this.#answeredAt);
  }

  asked(at: Millis): void {
    if (this.#probes.length < MIN_FAILED_PROBES) this.#probes = [...this.#probes, at];
  }

  failed(why: string, code?: string): void {
    this.#failure = code === undefined ? { why } : { why, code };
  }

  absent(ms: Millis): void {
    this.#stalledMs += ms;
  }

  /** The probe sent at `askedAt` succeeded. Returns the outage that this ends, if any. */
  answered(askedAt: Millis): Outage | null {
    if (askedAt <= this.#answeredAt) return null;
    this.#answeredAt = askedAt;
    const outage = this.#outageUntil(askedAt);
    this.#probes = this.#probes.filter((at) => at > askedAt);
    this.#healthyAt = null;
    this.#isGone = false;
    this.#whyGone = null;
    this.#stalledMs = 0;
    return outage;
  }

  /** The ongoing outage, if any. */
  present(now: Millis): Outage | null {
    return this.#outageUntil(now);
  }

  get #beginning(): Millis | null {
    const isSure = this.#isGone || this.#probes.length >= MIN_FAILED_PROBES;
    return isSure ? (this.#healthyAt ?? this.#probes[0] ?? null) : null;
  }

  #outageUntil(to: Millis): Outage | null {
    const unanswered = this.#probes.filter((at) => at < to);
    if (!this.#isGone && unanswered.length < MIN_FAILED_PROBES) return null;
    const from = this.#healthyAt ?? unanswered[0] ?? to;
    const cause = this.#whyGone === null ? this.#failure : { why: this.#whyGone };
    return { from, to: Math.max(from, to - this.#stalledMs), ...cause };
  }
}
