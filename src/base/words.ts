/** Formats amounts and times for display. */

/** `3 members`, `1 member`. */
export function count(amount: number, noun: string): string {
  return `${amount} ${noun}${amount === 1 ? '' : 's'}`;
}

/** A duration in its two largest units: `3h 12m`, `45s`, `120ms`. */
export function span(ms: number): string {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))}ms`;
  const seconds = Math.floor(ms / 1000);
  const parts = [
    { amount: Math.floor(seconds / 86_400), unit: 'd' },
    { amount: Math.floor(seconds / 3_600) % 24, unit: 'h' },
    { amount: Math.floor(seconds / 60) % 60, unit: 'm' },
    { amount: seconds % 60, unit: 's' },
  ];
  const first = parts.findIndex(({ amount }) => amount > 0);
  return parts
    .slice(first, first + 2)
    .filter(({ amount }) => amount > 0)
    .map(({ amount, unit }) => `${amount}${unit}`)
    .join(' ');
}

/** Shortens RFC 3339 to `2026-01-01 00:00:00Z`. Other text is returned unchanged. */
export function shortTime(rfc3339: string): string {
  const match = /^(\d{4}-\d\d-\d\d)T(\d\d:\d\d:\d\d)(?:\.\d+)?Z$/.exec(rfc3339);
  return match === null ? rfc3339 : `${match[1]} ${match[2]}Z`;
}

/** `a, b, c and 97 more`. */
export function abridged(names: readonly string[], shown = 3): string {
  const rest = names.length > shown ? ` and ${names.length - shown} more` : '';
  return `${names.slice(0, shown).join(', ')}${rest}`;
}

/** Text from another host, cut to length and without control characters. */
export function printable(text: string, maxChars: number): string {
  return text.slice(0, maxChars).replaceAll(/\p{Cc}/gu, ' ');
}

/** Single-quotes text for a shell. */
export function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
