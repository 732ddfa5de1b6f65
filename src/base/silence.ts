/**
 * When a host counts as dead. A host is *silent* from its first unanswered probe: VIPs and new
 * connections leave it, but its established connections wait. They are reset once it is *gone*.
 * See "Silent hosts" in docs/design/connections.md. Pure.
 */
import type { Millis } from './clock.ts';

/** The longest silence that resets nothing. It ends before TCP's retransmission at about 3 s. */
export const SILENCE_GRACE_MS: Millis = 2_500;
/** The longest stall of the whole network in which no host is gone. */
export const STALL_MS: Millis = 10_000;
/** Outlasts an agent's restart. After that, its host is gone if its Node is not ready either. */
export const AGENT_ABSENCE_MS: Millis = 10_000;
/** A reply that a queue has delayed counts for this long after its probe. */
export const LATE_REPLY_MS: Millis = 1_000;

/**
 * One host's unanswered probes since its last reply. It is measured from one probe to another, so
 * time in which this process did not run adds nothing by itself.
 */
export class Silence {
  #firstAt: Millis | null = null;
  #lastAt: Millis = 0;
  #graceFrom: Millis | null = null;
  #wasCutOff = false;

  /** @param isCutOff whether all other hosts are silent too, so the network may be at fault */
  miss(sentAt: Millis, isCutOff: boolean): void {
    this.#firstAt ??= sentAt;
    this.#lastAt = Math.max(this.#lastAt, sentAt);
    // The first probe that fails after a stall may have been sent during it.
    this.#graceFrom = isCutOff || this.#wasCutOff ? null : (this.#graceFrom ?? sentAt);
    this.#wasCutOff = isCutOff;
  }

  /** Counts unanswered heartbeats, but leaves the host's kernel time to answer a probe. */
  presume(now: Millis, forMs: Millis): void {
    this.miss(now - Math.min(forMs, SILENCE_GRACE_MS - LATE_REPLY_MS), false);
  }

  hear(): void {
    this.#firstAt = null;
    this.#graceFrom = null;
    this.#wasCutOff = false;
  }

  hasLasted(forMs: Millis): boolean {
    return this.#firstAt !== null && this.#lastAt - this.#firstAt >= forMs;
  }

  /** Like {@link hasLasted}, but only counts the time since the last stall. */
  hasLastedAlone(forMs: Millis): boolean {
    return this.#graceFrom !== null && this.#lastAt - this.#graceFrom >= forMs;
  }

  isGone(): boolean {
    return this.#wasCutOff
      ? this.hasLasted(STALL_MS + SILENCE_GRACE_MS)
      : this.hasLastedAlone(SILENCE_GRACE_MS);
  }
}
