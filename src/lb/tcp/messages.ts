/**
 * Messages between a worker's main thread and its proxy thread. Both run the same program, so the
 * messages need no validation.
 */
import type { ConnectFailure } from '../health/health.ts';
import type { IdleLimit, ProxyCounters, ProxyProtocol, Scheduler } from '../ports.ts';
import type { Candidate } from '../scheduler.ts';
import type { Fd } from './sockets.ts';

/** An eligible backend. */
export interface ProxyBackend extends Candidate {
  readonly address: string;
  readonly port: number;
}

/** The backends for a proxy's new connections. */
export interface ProxyPlan {
  readonly scheduler: Scheduler;
  readonly backends: readonly ProxyBackend[];
  readonly allowedSources?: readonly string[];
  /** The PROXY protocol header to send, with the VIP and port as its destination. */
  readonly header?: {
    readonly version: ProxyProtocol;
    readonly address: string;
    readonly port: number;
  };
}

export type ToProxy =
  /** Sets a proxy's plan, creating the proxy if needed. */
  | { readonly kind: 'plan'; readonly proxy: number; readonly plan: ProxyPlan }
  /** Accepts clients on this descriptor, which the proxy now owns. */
  | { readonly kind: 'open'; readonly proxy: number; readonly listener: Fd }
  /** No further clients; those that are connected stay. */
  | { readonly kind: 'shut'; readonly proxy: number }
  /** Every client of the proxy is reset. */
  | { readonly kind: 'reset'; readonly proxy: number }
  /** Every client of this proxy that this backend serves is reset. */
  | { readonly kind: 'reset-backend'; readonly proxy: number; readonly backend: string }
  /** Resets a backend's longest-idle clients. The reply carries the same request number. */
  | {
      readonly kind: 'end-idle';
      readonly proxy: number;
      readonly backend: string;
      readonly limit: IdleLimit;
      readonly requestId: number;
    }
  /** The last message for a proxy, which is deleted when its last client disconnects. */
  | { readonly kind: 'leave'; readonly proxy: number }
  /** The thread ends, and with it every connection. */
  | { readonly kind: 'end' };

export type FromProxy =
  /** A connection to a backend failed; the next one is being tried. */
  | {
      readonly kind: 'failed';
      readonly proxy: number;
      readonly backend: string;
      readonly failure: ConnectFailure;
    }
  /** The number of idle clients that were reset. */
  | {
      readonly kind: 'ended';
      readonly proxy: number;
      readonly requestId: number;
      readonly connections: number;
    }
  /** Some of a proxy's counts have changed. */
  | { readonly kind: 'counts'; readonly proxy: number; readonly counts: ProxyCounts };

export interface ProxyCounts {
  /** Clients that are connected now, served or waiting for a backend. */
  readonly clients: number;
  readonly counters: ProxyCounters;
  /** Open and cumulative connections, by backend name. */
  readonly backends: ReadonlyMap<string, { readonly open: number; readonly total: number }>;
}

export const NO_COUNTERS: ProxyCounters = {
  accepted: 0,
  unserved: 0,
  overLimit: 0,
  connectFailures: 0,
};

/** The counts of a proxy that has had no client. */
export const NO_COUNTS: ProxyCounts = { clients: 0, counters: NO_COUNTERS, backends: new Map() };
