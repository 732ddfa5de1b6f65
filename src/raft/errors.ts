/**
 * The errors of the Raft core. Only a `ConfChangeError` is expected. Any other ends the process.
 */
import { InvariantViolation } from '../base/assert.ts';

/** The log lacks entries that this node has acknowledged, as after the restore of a VM snapshot. */
export class LogRolledBack extends InvariantViolation {}

export type ConfChangeErrorCode =
  /** A new change during joint consensus. */
  | 'already-joint'
  /** A `leave` outside joint consensus. */
  | 'not-joint'
  /** The old or the new configuration has no voter. */
  | 'no-voters'
  /** A simple change of more than one voter. */
  | 'too-many-voters'
  | 'empty-id'
  | 'inconsistent';

/** A refused configuration change. The configuration is unchanged. */
export class ConfChangeError extends Error {
  override readonly name = 'ConfChangeError';
  readonly code: ConfChangeErrorCode;

  constructor(code: ConfChangeErrorCode, message: string) {
    super(message);
    this.code = code;
  }
}
