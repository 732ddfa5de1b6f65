/**
 * Formats each event as one line: its time, the first member that saw it, the number of further
 * members that saw it, and its message.
 */
import type { TimelineEntry } from '../../events/timeline.ts';

/** Wide enough for most names, so that lines printed later stay aligned. */
const WITNESS_COLUMNS = 12;

export function timelineText(reported: readonly TimelineEntry[]): string {
  return reported
    .map(({ at, seenBy, message, omitted }) => {
      const time = at.replace('T', ' ');
      const [first = '', ...others] = seenBy;
      const witnesses = others.length === 0 ? first : `${first} +${others.length}`;
      const more = typeof omitted === 'number' ? ` (and ${omitted} times before)` : '';
      return `${time}  ${witnesses.padEnd(WITNESS_COLUMNS)}  ${message}${more}\n`;
    })
    .join('');
}
