/**
 * Repeats the requests that an overloaded API server rejects with HTTP 429. Giving up would make
 * the controller list everything again, which would add to the load.
 */
import { type Clock, sleep } from '../../base/clock.ts';
import { type Api, ApiError } from './client.ts';

/** After this many rejections, the controller moves to another API server. */
export const MAX_ATTEMPTS = 10;

type Connection = Api & { close(): void };

export function honoringRetryAfter(api: Connection, clock: Clock): Connection {
  return {
    async call<T>(...request: Parameters<Api['call']>): Promise<T> {
      for (let attempt = 1; ; attempt++) {
        try {
          return await api.call<T>(...request);
        } catch (error) {
          if (!isThrottled(error) || attempt === MAX_ATTEMPTS) throw error;
          await sleep(clock, error.retryAfterMs);
        }
      }
    },
    watch: (path, query) => api.watch(path, query),
    close: () => api.close(),
  };
}

export function isThrottled(error: unknown): error is ApiError {
  return error instanceof ApiError && error.status === 429;
}
