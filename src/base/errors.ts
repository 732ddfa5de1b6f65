/**
 * Operating errors: failures that are not bugs. Each states what happened, why, and what to do
 * next.
 */

export interface OperatingErrorInit {
  /** Stable identifier in kebab-case, for programs: `not-leader`, `port-in-use`. */
  readonly code: string;
  /** What happened and why, in one line, without a final full stop. */
  readonly message: string;
  /** What the user can do next, in one line. */
  readonly hint?: string | undefined;
  /** Replaces `hint` where the agent runs in a pod. */
  readonly podHint?: string;
  /** Details that a caller acts on, such as the leader to which it can send the request. */
  readonly facts?: Readonly<Record<string, unknown>>;
  readonly cause?: unknown;
}

export class OperatingError extends Error {
  override readonly name = 'OperatingError';
  readonly code: string;
  readonly hint: string | undefined;
  readonly podHint: string | undefined;
  readonly facts: Readonly<Record<string, unknown>>;

  constructor(init: OperatingErrorInit) {
    super(init.message, init.cause === undefined ? undefined : { cause: init.cause });
    this.code = init.code;
    this.hint = init.hint;
    this.podHint = init.podHint;
    this.facts = init.facts ?? {};
  }

  /** The one-line text for users: the message, then the hint. */
  get line(): string {
    return this.hint === undefined ? this.message : `${this.message}; ${this.hint}`;
  }
}

/** The `code` of an operating error or of a Node system error, else undefined. */
export function errorCode(error: unknown): string | undefined {
  if (typeof error !== 'object' || error === null || !('code' in error)) return undefined;
  return typeof error.code === 'string' ? error.code : undefined;
}

/** A one-line description of whatever was thrown. */
export function describeError(error: unknown): string {
  if (error instanceof OperatingError) return error.line;
  // Node.js appends advice to some TLS errors, to run it with `--use-system-ca`. The advice is cut
  // off, because an operator of Holdfast cannot follow it.
  if (error instanceof Error) return error.message.replace(/; [^;]*--use-system-ca.*/s, '');
  return String(error);
}

/** The error for a file or directory that the system refused to write with `cause`. */
export function notWritable(
  code: string,
  path: string,
  hint: string,
  cause: unknown,
): OperatingError {
  const message = `${path} cannot be written (${errorCode(cause) ?? 'unknown error'})`;
  return new OperatingError({ code, message, hint, cause });
}
