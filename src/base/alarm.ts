/**
 * What a component reports about a problem that it has detected. The catalog in `cluster/findings`
 * defines each code, and turns an alarm into a finding of `status`.
 */
export interface Alarm<Code extends string> {
  readonly code: Code;
  /** What it concerns, such as a VIP or a member's name. Omit it if the code says it all. */
  readonly subject?: string | undefined;
  /** What is wrong and why, without the remedy. */
  readonly message: string;
  /** Replaces the catalog's remedy, where the cause allows a more precise one. */
  readonly remedy?: string | undefined;
}

/**
 * Turns an error that was stored as the line `MESSAGE; HINT` into an alarm. The hint becomes the
 * remedy.
 */
export function alarmFromLine<Code extends string>(code: Code, line: string): Alarm<Code> {
  const [message = '', ...hint] = line.split('; ');
  return { code, message, ...(hint.length > 0 && { remedy: hint.join('; ') }) };
}
