/**
 * The main thread's interface to the proxy thread: sends plans, and receives counts and failures. A
 * message takes effect before any client that connects after it.
 */
import { assert } from '../../base/assert.ts';
import { Requests } from '../../process/requests.ts';
import type { FrontendProxy, ProxyEvents } from '../worker/proxy.ts';
import type { FromProxy, ToProxy } from './messages.ts';
import type { Fd } from './sockets.ts';

/** What the thread is started with. */
export interface ProxyThreadData {
  /**
   * The two ends of a `Wakeup` (linux/sockets/wakeup.ts), by which the main thread wakes this one.
   */
  readonly wakeup: { readonly fd: Fd; readonly rung: SharedArrayBuffer };
  readonly maxConnections: number;
}

/** A proxy thread and its message channel. */
export interface ProxyThread {
  post(message: ToProxy): void;
  onMessage(listener: (message: FromProxy) => void): void;
}

export class ProxyLink {
  readonly #thread: ProxyThread;
  readonly #proxies = new Map<number, ProxyEvents>();
  #lastId = 0;
  /** The pending `end-idle` requests. */
  readonly #requests = new Requests<number>();

  constructor(thread: ProxyThread) {
    this.#thread = thread;
    thread.onMessage((message) => this.#heard(message));
  }

  createProxy(events: ProxyEvents): FrontendProxy {
    const proxy = ++this.#lastId;
    this.#proxies.set(proxy, events);
    let isPlanned = false;
    let isLeft = false;
    const post = (message: ToProxy): void => {
      assert(isPlanned, 'a proxy begins with a plan');
      this.#thread.post(message);
    };
    return {
      plan: (plan) => {
        isPlanned = true;
        post({ kind: 'plan', proxy, plan });
      },
      open: (listener) => post({ kind: 'open', proxy, listener }),
      shut: () => post({ kind: 'shut', proxy }),
      resetClients: () => post({ kind: 'reset', proxy }),
      resetBackend: (backend) => post({ kind: 'reset-backend', proxy, backend }),
      endIdle: (backend, limit) =>
        this.#requests.request((requestId) =>
          post({ kind: 'end-idle', proxy, backend, limit, requestId }),
        ),
      leave: () => {
        if (!isLeft) post({ kind: 'leave', proxy });
        isLeft = true;
      },
    };
  }

  /** Ends the thread, and with it every connection. */
  close(): void {
    this.#thread.post({ kind: 'end' });
  }

  #heard(message: FromProxy): void {
    if (message.kind === 'ended') {
      this.#requests.settle(message.requestId, message.connections);
      return;
    }
    const events = this.#proxies.get(message.proxy);
    if (message.kind === 'failed') events?.failed(message.backend, message.failure);
    else events?.counted(message.counts);
  }
}
