/**
 * Starts the proxy thread with the first listener, because it takes 10 MB and a worker that only
 * probes does not need it. Until then, the latest plan of each proxy is buffered.
 */

import { type FromProxy, NO_COUNTS, type ToProxy } from './messages.ts';
import type { ProxyThread } from './proxy-link.ts';

export function lazyProxyThread(start: () => ProxyThread): ProxyThread {
  const plans = new Map<number, ToProxy>();
  const listeners: ((message: FromProxy) => void)[] = [];
  let thread: ProxyThread | null = null;
  const begin = (): ProxyThread => {
    const begun = start();
    for (const listener of listeners) begun.onMessage(listener);
    for (const plan of plans.values()) begun.post(plan);
    plans.clear();
    return begun;
  };
  const notify = (message: FromProxy): void => {
    for (const listener of listeners) listener(message);
  };
  return {
    post(message) {
      if (message.kind === 'open') thread ??= begin();
      if (thread !== null) thread.post(message);
      else if (message.kind === 'plan') plans.set(message.proxy, message);
      else if (message.kind === 'leave') {
        plans.delete(message.proxy);
        // After `leave`, the frontend waits until its proxy reports zero clients. No thread has
        // been started that could report that, so the report is sent from here.
        notify({ kind: 'counts', proxy: message.proxy, counts: NO_COUNTS });
      } else if (message.kind === 'end-idle') {
        notify({
          kind: 'ended',
          proxy: message.proxy,
          requestId: message.requestId,
          connections: 0,
        });
      }
    },
    onMessage(listener) {
      if (thread === null) listeners.push(listener);
      else thread.onMessage(listener);
    },
  };
}
