/**
 * A relay thread that begins with the first listener it is given: a worker that only probes has no
 * use for it, and it takes 10 MB. Until then the newest plan of each proxy is kept for it.
 */
import type { RelayThread } from './relay-link.ts';
import { type FromRelay, NO_COUNTS, type ToRelay } from './relay-protocol.ts';

export function relayLater(start: () => RelayThread): RelayThread {
  const plans = new Map<number, ToRelay>();
  const listeners: ((message: FromRelay) => void)[] = [];
  let thread: RelayThread | null = null;
  const begin = (): RelayThread => {
    const begun = start();
    for (const listener of listeners) begun.onMessage(listener);
    for (const plan of plans.values()) begun.post(plan);
    plans.clear();
    return begun;
  };
  const tell = (message: FromRelay): void => {
    for (const listener of listeners) listener(message);
  };
  return {
    post(message) {
      if (message.kind === 'open') thread ??= begin();
      if (thread !== null) thread.post(message);
      else if (message.kind === 'plan') plans.set(message.proxy, message);
      else if (message.kind === 'leave') {
        plans.delete(message.proxy);
        // Its frontend waits to hear that the last client has gone.
        tell({ kind: 'counts', proxy: message.proxy, counts: NO_COUNTS });
      } else if (message.kind === 'end-idle') {
        tell({ kind: 'ended', proxy: message.proxy, question: message.question, connections: 0 });
      }
    },
    onMessage(listener) {
      if (thread === null) listeners.push(listener);
      else thread.onMessage(listener);
    },
  };
}
