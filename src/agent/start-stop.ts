/** What the composition root needs to begin, and to end although something fails. */
import { describeError, OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { parseEndpoint } from '../config/endpoint.ts';

export function listenAt(address: string, defaultPort: number) {
  const parsed = parseEndpoint(address, defaultPort);
  if (parsed !== null) return parsed;
  throw new OperatingError({ code: 'config-invalid', message: `${address} is not HOST:PORT` });
}

/** One part that cannot be stopped must not keep the others. */
export async function attempt(log: Logger, part: string, stop: () => unknown): Promise<void> {
  try {
    await stop();
  } catch (error) {
    log.error('agent.stop-failed', { part, why: describeError(error) });
  }
}
