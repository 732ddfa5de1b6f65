/**
 * The reasons for a failure that the program acts on. Each has a `code`, which the program tests,
 * and a text for people.
 */

export type ReasonCode =
  | 'connection-refused'
  | 'connect-timeout'
  | 'connect-denied'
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

export function hasCode({ code }: Reason, expected: ReasonCode): boolean {
  return code === expected;
}
