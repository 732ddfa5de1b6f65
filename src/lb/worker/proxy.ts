/** The interface that the TCP, HTTP and UDP proxies implement for one frontend. */

import type { ConnectFailure } from '../health/health.ts';
import type { IdleLimit } from '../ports.ts';
import type { ProxyCounts, ProxyPlan } from '../tcp/messages.ts';
import type { Fd } from '../tcp/sockets.ts';

export interface ProxyEvents {
  /** A client's connection to a backend failed; the next one is being tried. */
  readonly failed: (backend: string, failure: ConnectFailure) => void;
  readonly counted: (counts: ProxyCounts) => void;
}

export interface FrontendProxy {
  /** Sets the eligible backends. Must be called before any other method. */
  plan(plan: ProxyPlan): void;
  /** Throws if {@link open} would fail, so that no client is queued only to be reset. */
  checkReady?(): void;
  /** Starts accepting on `listener`, which the proxy now owns. */
  open(listener: Fd): void;
  /** No further clients; those that are connected stay. */
  shut(): void;
  resetClients(): void;
  /** Resets the clients of one backend. */
  resetBackend(backend: string): void;
  /** Resets one backend's longest-idle clients; resolves with how many. */
  endIdle(backend: string, limit: IdleLimit): Promise<number>;
  /** The final call. Counts are still reported until the last client disconnects. */
  leave(): void;
}
