/**
 * Entry point of a proxy process's second thread, which only copies connections' data. It has no
 * Node.js event loop, and blocks in the kernel until a socket or the main thread wakes it.
 */
import {
  type MessagePort,
  parentPort,
  receiveMessageOnPort,
  workerData,
} from 'node:worker_threads';
import { defined, unreachable } from '../../base/assert.ts';
import { systemClock } from '../../base/clock.ts';
import { createStreamSockets } from '../../linux/sockets/stream-sockets.ts';
import { Wakeup } from '../../linux/sockets/wakeup.ts';
import type { FromProxy, ToProxy } from '../tcp/messages.ts';
import { TcpProxyEngine } from '../tcp/proxy.ts';
import type { ProxyThreadData } from '../tcp/proxy-link.ts';

/** The longest wait for an event. The value is arbitrary, because all work wakes the thread. */
const MAX_SLEEP_MS = 60_000;

function main(port: MessagePort, { wakeup: ends, maxConnections }: ProxyThreadData): void {
  const sockets = createStreamSockets();
  const poller = sockets.createPoller();
  const wakeup = new Wakeup(ends);
  poller.watchListener(ends.fd, 0);
  const engine = new TcpProxyEngine(poller, {
    clock: systemClock(),
    sockets,
    maxConnections,
    notify: (message) => port.postMessage(message),
    readMessages,
  });
  let isOver = false;
  const handleMessage = (message: ToProxy): void => {
    switch (message.kind) {
      case 'plan':
        engine.plan(message.proxy, message.plan);
        return;
      case 'open':
        engine.open(message.proxy, message.listener);
        return;
      case 'shut':
        engine.shut(message.proxy);
        return;
      case 'reset':
        engine.reset(message.proxy);
        return;
      case 'reset-backend':
        engine.resetBackend(message.proxy, message.backend);
        return;
      case 'end-idle': {
        const { proxy, requestId } = message;
        const connections = engine.endIdle(proxy, message.backend, message.limit);
        port.postMessage({ kind: 'ended', proxy, requestId, connections } satisfies FromProxy);
        return;
      }
      case 'leave':
        engine.leave(message.proxy);
        return;
      case 'end':
        isOver = true;
        engine.close();
        return;
      default:
        unreachable(message);
    }
  };
  function readMessages(isWoken: boolean): void {
    if (isWoken) wakeup.note();
    if (!wakeup.wasSignaled()) return;
    let next = receiveMessageOnPort(port);
    while (next !== undefined) {
      handleMessage(next.message as ToProxy);
      next = receiveMessageOnPort(port);
    }
  }
  while (!isOver) engine.turn(MAX_SLEEP_MS);
  poller.close();
}

main(defined(parentPort, 'the other thread') as MessagePort, workerData as ProxyThreadData);
