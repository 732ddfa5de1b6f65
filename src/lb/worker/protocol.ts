/**
 * The JSON messages on the IPC channel between the agent and a worker. Both run the same version,
 * so the messages are neither negotiated nor validated: the type checker sees both ends.
 */

import type { ConnectFailure, Health } from '../health/health.ts';
import type { BackendView, Contact, DesiredFrontend, IdleLimit, ProxyCounters } from '../ports.ts';

/** A frontend that the worker is to run. */
export interface Assignment {
  readonly frontend: DesiredFrontend;
  /** Whether it accepts clients. Otherwise it only runs health checks for a kernel path. */
  readonly carries: boolean;
  /** The local port to try first; 0: any. */
  readonly preferredPort: number;
  /** The names of the preferred backends; empty without a preference. */
  readonly preferred: readonly string[];
}

export type ToWorker =
  /** Run exactly these. The lead worker runs the health checks, and the others get its verdicts. */
  | {
      readonly kind: 'assign';
      readonly leads: boolean;
      readonly assignments: readonly Assignment[];
    }
  | Verdicts
  | Failed
  /** Reset the clients of a VIP that has left this host. */
  | { readonly kind: 'release'; readonly address: string }
  | ({ readonly kind: 'contact' } & Contact)
  | ({ readonly kind: 'end-idle' } & EndIdle)
  /** Drain connections for this long, then exit. */
  | { readonly kind: 'drain'; readonly graceMs: number }
  | { readonly kind: 'ping' };

export type FromWorker =
  /** The frontends that have changed since their last report. */
  | { readonly kind: 'report'; readonly frontends: readonly FrontendReport[] }
  | Verdicts
  | Failed
  /** The number of idle clients that were reset. */
  | { readonly kind: 'ended'; readonly requestId: number; readonly connections: number }
  | {
      readonly kind: 'log';
      readonly level: 'info' | 'warn';
      readonly event: string;
      readonly fields: Readonly<Record<string, unknown>>;
    }
  | { readonly kind: 'pong' };

/** Reset idle clients of a backend. The reply carries the same request number. */
export interface EndIdle {
  readonly requestId: number;
  readonly frontend: string;
  readonly backend: string;
  readonly limit: IdleLimit;
}

/** The lead worker's health results, for the other workers. */
export interface Verdicts {
  readonly kind: 'verdicts';
  readonly verdicts: readonly FrontendVerdicts[];
}

export interface FrontendVerdicts {
  readonly frontend: string;
  readonly backends: readonly BackendVerdict[];
}

export interface BackendVerdict {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  readonly health: Health;
  readonly sinceWallMs: number;
}

/** A backend connection failed in a worker other than the lead. */
export interface Failed {
  readonly kind: 'failed';
  readonly frontend: string;
  readonly backend: string;
  readonly failure: ConnectFailure;
}

/** One frontend as its worker sees it. */
export interface FrontendReport {
  readonly name: string;
  /** The local port that VIP:port is to be redirected to. */
  readonly port: number;
  /** Clients are accepted; otherwise the kernel refuses them. */
  readonly serving: boolean;
  /** Why it cannot listen, or null. */
  readonly error: string | null;
  /** Clients connected now. */
  readonly clients: number;
  /** Since the worker started. */
  readonly counters: ProxyCounters;
  readonly backends: readonly BackendReport[];
}

export interface BackendReport extends BackendView {
  /** At least one probe has completed. Until then, the state is only a default. */
  readonly judged: boolean;
  /** It no longer responds, so its established connections must be ended. */
  readonly gone: boolean;
  /** Its host answers no connection attempt, not even with a refusal. */
  readonly silent?: boolean;
  /** It is `down`, but gets connections all the same (health/last-resort.ts). */
  readonly lastResort?: boolean;
}
