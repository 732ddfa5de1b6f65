/**
 * Decides when a host counts as dead. A host is *silent* from its first unanswered probe: VIPs and
 * new connections leave it, but its established connections wait. After a few seconds it is *gone*,
 * and those connections are reset. A *stall* is a time in which all other hosts are silent too, so
 * that the network may be at fault. See "Silent hosts" in docs/design/connections.md. Pure.
 */
import type { Millis } from './clock.ts';

/**
 * How long a host may be silent before it is gone. This ends before TCP's retransmission at about 3
 * s.
 */
export const SILENCE_GRACE_MS: Millis = 2_500;
/** How long all other hosts may be silent at once without any of them counting as gone. */
export const STALL_MS: Millis = 10_000;
/**
 * How long a host's agent may be missing, which is longer than a restart takes. After this time,
 * the host counts as gone if Kubernetes does not report its Node as ready either.
 */
export const AGENT_ABSENCE_MS: Millis = 10_000;
/**
 * A reply may be delayed in a queue. It still counts if it arrives within this time of its probe.
 */
export const LATE_REPLY_MS: Millis = 1_000;

/**
 * Tracks one host's unanswered probes since its last reply. The silence is measured from the first
 * such probe to the latest, and not to the present. Time in which this process did not run
 * therefore adds nothing by itself.
 */
export class Silence {
  #firstAt: Millis | null = null;
  #lastAt: Millis = 0;
  #graceFrom: Millis | null = null;
  #wasCutOff = false;

  /**
   * Records a probe that the host has not answered.
   *
   * @param isCutOff whether all other hosts are silent too, so the network may be at fault
   */
  miss(sentAt: Millis, isCutOff: boolean): void {
    this.#firstAt ??= sentAt;
    this.#lastAt = Math.max(this.#lastAt, sentAt);
    // The grace period starts again after a stall, and only with the second probe that fails. The
    // first one may have been sent while the stall still lasted.
    this.#graceFrom = isCutOff || this.#wasCutOff ? null : (this.#graceFrom ?? sentAt);
    this.#wasCutOff = isCutOff;
  }

  /**
   * Records that the host has already been silent for `forMs`, because it has missed heartbeats for
   * that long. The time is capped, so that the host's kernel can still answer a probe before the
   * host counts as gone.
   */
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
