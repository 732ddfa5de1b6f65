/** Parses `--since`: a duration or a timestamp as in journalctl, in UTC like all output. */
import { UsageError } from '../../cli-common/usage.ts';

const unitsMs: Readonly<Record<string, number>> = {
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
  w: 604_800_000,
};
const timePattern = /^\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(Z|[+-]\d\d:\d\d)?)?$/;

/** The time that `text` stands for, in ms since 1970. */
export function sinceValue(text: string, wallNowMs: number): number {
  const match = /^(\d{1,6})([smhdw])$/.exec(text);
  if (match !== null) return wallNowMs - Number(match[1]) * (unitsMs[match[2] ?? ''] ?? 0);
  const time = timePattern.exec(text);
  const isDay = text.length === 10;
  const instant = Date.parse(isDay || time?.[1] !== undefined ? text : `${text}Z`);
  if (time !== null && !Number.isNaN(instant)) return instant;
  throw new UsageError(
    "--since must be a time like 2026-01-31 or '2026-01-31 03:00' (UTC), or a duration " +
      `like 90m or 7d, got ${JSON.stringify(text.slice(0, 40))}`,
  );
}
