/** The types and errors of a connection to the local agent. Does not load gRPC. */
import { agentHints } from '../../base/agent-hints.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Operations } from '../../cluster/operations.ts';

export interface AdminOptions {
  readonly socketPath: string;
  readonly clock: Clock;
  /** The timeout for every call, except the call for this member's own status. */
  readonly timeoutMs?: Millis;
  /**
   * The timeout for the local status. It is short by default, because callers can read the state
   * from disk instead.
   */
  readonly statusTimeoutMs?: Millis;
}

export type AdminConnection = Operations & { close(): void };

export function agentDown(socketPath: string, cause: unknown): OperatingError {
  return new OperatingError({
    code: 'agent-down',
    message: `the agent is not running on this host (nothing is listening on ${socketPath})`,
    ...agentHints.start,
    cause,
  });
}
