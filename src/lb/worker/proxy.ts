/** One frontend's way through this process, whatever carries it. */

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
  /** Who may be given clients from now on; the first call comes before all others. */
  plan(plan: ProxyPlan): void;
  /** Clients come in by `listener` from now on; it is the proxy's to close. */
  open(listener: Fd): void;
  /** No further clients; those that are connected stay. */
  shut(): void;
  resetClients(): void;
  /** Resets the clients of one backend. */
  sever(backend: string): void;
  /** Resets clients of one backend that have been silent for longest; resolves with how many. */
  endIdle(backend: string, limit: IdleLimit): Promise<number>;
  /** Nothing more is told to it; its counts come until the last client has gone. */
  leave(): void;
}
