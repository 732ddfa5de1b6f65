/** Parses and formats durations (`500ms`, `24h`) and RFC 3339 times. */

const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000 };

/** Milliseconds; null if `text` is invalid. */
export function parseDuration(text: string): number | null {
  const match = /^(\d{1,9})(ms|s|m|h)$/.exec(text);
  if (match === null) return null;
  return Number(match[1]) * (unitsMs[match[2] ?? ''] ?? Number.NaN);
}

/** The shortest text that {@link parseDuration} reads as `ms`. */
export function formatDuration(ms: number): string {
  for (const unit of ['h', 'm', 's']) {
    const size = unitsMs[unit] ?? 1;
    if (ms > 0 && ms % size === 0) return `${ms / size}${unit}`;
  }
  return `${ms}ms`;
}

/** The last instant that a Date can hold, ms since 1970. */
const LAST_INSTANT_MS = 8.64e15;

/**
 * Formats a time as RFC 3339 in UTC. A time outside the range of a Date is clamped, because it may
 * come from a Raft log entry, and applying an entry must not throw.
 */
export function isoTime(wallMs: number): string {
  return new Date(Math.min(Math.max(0, wallMs), LAST_INSTANT_MS)).toISOString();
}
