/**
 * The reasons for a failure that the program acts on. Each has a `code`, which the program tests,
 * and a text for people.
 *
 * Older members, which support only state formats below 7, send no code and recognize a reason by
 * its text. The wording below must not change, or those members would no longer recognize it.
 */

export type ReasonCode =
  | 'connection-refused'
  | 'connect-timeout'
  | 'unresolved'
  | 'disk-unwritable'
  | 'stopping';

export interface Reason {
  readonly reason: string;
  /** A {@link ReasonCode}, or one that only a newer member knows. */
  readonly code?: string | undefined;
}

interface CodedReason extends Reason {
  readonly code: ReasonCode;
}

const legacyText: Readonly<Partial<Record<ReasonCode, RegExp>>> = {
  'connection-refused': /^connect to port \d+ refused$/,
  'disk-unwritable': /^it cannot write its log: /,
  stopping: /^the agent is stopping$/,
};

export const stopping: CodedReason = { code: 'stopping', reason: 'the agent is stopping' };
export const aboutToStop: CodedReason = { code: 'stopping', reason: 'it has the turn to stop' };

export function connectionRefused(port: number): CodedReason {
  return { code: 'connection-refused', reason: `connect to port ${port} refused` };
}

export function connectTimeout(port: number): CodedReason {
  return { code: 'connect-timeout', reason: `connect to port ${port} timed out` };
}

export function unresolved(protocol: 'ARP' | 'ND'): CodedReason {
  return { code: 'unresolved', reason: `no ${protocol} answer` };
}

export function diskUnwritable(detail: string): CodedReason {
  return { code: 'disk-unwritable', reason: `it cannot write its log: ${detail}` };
}

export function hasCode({ code, reason }: Reason, expected: ReasonCode): boolean {
  return code === undefined ? legacyText[expected]?.test(reason) === true : code === expected;
}
