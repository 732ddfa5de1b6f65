/** Helpers for the agent's startup and shutdown. */
import { describeError, OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { parseEndpoint } from '../config/endpoint.ts';

export function listenAt(address: string, defaultPort: number) {
  const parsed = parseEndpoint(address, defaultPort);
  if (parsed !== null) return parsed;
  throw new OperatingError({ code: 'config-invalid', message: `${address} is not HOST:PORT` });
}

/**
 * Runs `stop` and logs any error, so that one component's failure does not keep the others from
 * stopping.
 */
export async function attempt(log: Logger, part: string, stop: () => unknown): Promise<void> {
  try {
    await stop();
  } catch (error) {
    log.error('agent.stop-failed', { part, why: describeError(error) });
  }
}
