/**
 * Sends a migration's requests to the Kubernetes API. Each request uses a new connection, because
 * the API's VIP may have moved to another host since the last one, which would leave the old
 * connection dead.
 */
import type { Clock, Millis } from '../../../base/clock.ts';
import { describeError, OperatingError } from '../../../base/errors.ts';
import {
  ApiError,
  type CallOptions,
  Client,
  type ClientConfig,
  type Method,
  TooLargeError,
} from '../../../services/controller/client.ts';

/**
 * Sends one request. Every success is reported as status 200.
 *
 * @throws OperatingError `api-unreachable`, TooLargeError
 */
export type AskApi = (
  method: Method,
  path: string,
  body?: unknown,
  options?: CallOptions,
) => Promise<{ readonly status: number; readonly body: unknown }>;

const LIMIT_MS: Millis = 3_000;

export function apiClient(clock: Clock, config: ClientConfig): AskApi {
  // Use a user agent that differs from the controller's. The controller recognizes the Service
  // statuses that it has written by its user agent, and must not take a migration's writes for its
  // own.
  const client = new Client(config, { keepAlive: false, userAgent: 'holdfast-migrate' });
  return async (method, path, body, options) => {
    const abort = new AbortController();
    const timer = clock.after(LIMIT_MS, () => abort.abort());
    try {
      return {
        status: 200,
        body: await client.call(method, path, body as object, { ...options, signal: abort.signal }),
      };
    } catch (error) {
      if (error instanceof ApiError) return { status: error.status, body: null };
      if (error instanceof TooLargeError) throw error;
      const host = URL.parse(config.getCurrentCluster()?.server ?? '')?.host;
      const why = abort.signal.aborted ? 'the request timed out' : describeError(error);
      const message = `the Kubernetes API at ${host} does not answer: ${why}`;
      throw new OperatingError({ code: 'api-unreachable', message });
    } finally {
      timer.cancel();
    }
  };
}
