/**
 * The JSON messages on the IPC channel between the agent and a worker. Both run the same version,
 * so there is no negotiation. Messages are still validated here, and invalid ones are reported.
 */

import { isRecord } from '../../base/json.ts';
import type { ServerCertificate } from '../health/certificates.ts';
import { type ConnectFailure, type Health, TIERS } from '../health/health.ts';
import type { BackendView, Contact, DesiredFrontend, HttpOptions, IdleLimit } from '../ports.ts';
import type { ProxyCounters } from '../tcp/messages.ts';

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

export function parseToWorker(message: unknown): ToWorker | { readonly invalid: string } {
  if (!isRecord(message)) return { invalid: 'no object' };
  switch (message.kind) {
    case 'assign':
      if (!isArrayOf(message.assignments, isAssignment)) return { invalid: 'assign: assignments' };
      if (typeof message.leads !== 'boolean') return { invalid: 'assign: leads' };
      return { kind: 'assign', leads: message.leads, assignments: message.assignments };
    case 'verdicts':
    case 'failed':
      return parseShared(message);
    case 'release':
      if (typeof message.address !== 'string') return { invalid: 'release: address' };
      return { kind: 'release', address: message.address };
    case 'contact': {
      const { isCutOff, heard, agentPort } = message;
      if (typeof isCutOff !== 'boolean') return { invalid: 'contact: isCutOff' };
      if (!isArrayOf(heard, (it) => typeof it === 'string')) return { invalid: 'contact: heard' };
      if (typeof agentPort !== 'number') return { invalid: 'contact: agentPort' };
      return { kind: 'contact', isCutOff, heard, agentPort };
    }
    case 'end-idle':
      return isEndIdle(message) ? message : { invalid: 'end-idle: requestId, whose, limit' };
    case 'drain':
      if (!isCount(message.graceMs)) return { invalid: 'drain: graceMs' };
      return { kind: 'drain', graceMs: message.graceMs };
    case 'ping':
      return { kind: 'ping' };
    default:
      return { invalid: `kind ${String(message.kind)}` };
  }
}

export function parseFromWorker(message: unknown): FromWorker | { readonly invalid: string } {
  if (!isRecord(message)) return { invalid: 'no object' };
  switch (message.kind) {
    case 'report':
      if (!isArrayOf(message.frontends, isReport)) return { invalid: 'report: frontends' };
      return { kind: 'report', frontends: message.frontends };
    case 'verdicts':
    case 'failed':
      return parseShared(message);
    case 'log': {
      const { level, event, fields } = message;
      if (level !== 'info' && level !== 'warn') return { invalid: 'log: level' };
      if (typeof event !== 'string' || !isRecord(fields)) return { invalid: 'log: event, fields' };
      return { kind: 'log', level, event, fields };
    }
    case 'ended': {
      const { requestId, connections } = message;
      if (!isCount(requestId) || !isCount(connections)) return { invalid: 'ended: how many' };
      return { kind: 'ended', requestId, connections };
    }
    case 'pong':
      return { kind: 'pong' };
    default:
      return { invalid: `kind ${String(message.kind)}` };
  }
}

function parseShared(
  message: Readonly<Record<string, unknown>>,
): Verdicts | Failed | { readonly invalid: string } {
  if (isFailed(message)) return message;
  if (message.kind === 'failed') return { invalid: 'failed: frontend, backend, failure' };
  if (!isArrayOf(message.verdicts, isVerdicts)) return { invalid: 'verdicts: verdicts' };
  return { kind: 'verdicts', verdicts: message.verdicts };
}

type Check = (value: unknown) => boolean;

const isText: Check = (value) => typeof value === 'string';
const isFlag: Check = (value) => typeof value === 'boolean';
const isTexts: Check = (value) => Array.isArray(value) && value.every(isText);
const isTextOrNull: Check = (value) => value === null || typeof value === 'string';

function isCount(value: unknown): value is number {
  return typeof value === 'number' && Number.isFinite(value) && value >= 0;
}

function isArrayOf<T>(value: unknown, isItem: (item: unknown) => item is T): value is readonly T[] {
  return Array.isArray(value) && value.every(isItem);
}

/** A guard for objects whose fields pass the checks; a missing field is a failed check. */
function isShape<T>(checks: Readonly<Record<keyof T & string, Check>>): (v: unknown) => v is T {
  const fields = Object.entries<Check>(checks);
  return (value): value is T =>
    isRecord(value) && fields.every(([name, check]) => check(value[name]));
}

function orNull(check: Check): Check {
  return (value) => value === null || check(value);
}

function optional(check: Check): Check {
  return (value) => value === undefined || check(value);
}

function oneOf(...words: readonly string[]): Check {
  return (value) => typeof value === 'string' && words.includes(value);
}

const isHealthCheck = isShape<DesiredFrontend['healthCheck']>({
  type: oneOf('tcp', 'http', 'https', 'none'),
  path: isText,
  host: optional(isText),
  port: optional(isCount),
  apiVip: optional(isText),
  apiDnsName: optional(isText),
  proxyHeader: optional(oneOf('v1', 'v2')),
  intervalMs: isCount,
  timeoutMs: isCount,
  rise: isCount,
  fall: isCount,
  expectStatus: isCount,
  certFile: optional(isText),
  keyFile: optional(isText),
  tokenFile: optional(isText),
  caFile: isTextOrNull,
  systemTrust: isFlag,
  serverName: isTextOrNull,
});

const isHttpOptions = isShape<HttpOptions>({
  tls: orNull(isShape<NonNullable<HttpOptions['tls']>>({ certFile: isText, keyFile: isText })),
  backendTls: orNull(
    isShape<NonNullable<HttpOptions['backendTls']>>({
      caFile: isTextOrNull,
      systemTrust: isFlag,
      serverName: isTextOrNull,
    }),
  ),
});

const isDesiredBackend = isShape<DesiredFrontend['backends'][number]>({
  name: isText,
  address: isText,
  port: isCount,
  weight: isCount,
  draining: isFlag,
  backup: optional(isFlag),
  mode: oneOf('masquerade', 'direct', 'tunnel'),
});

const isDesiredFrontend = isShape<DesiredFrontend>({
  name: isText,
  address: isText,
  port: isCount,
  protocol: oneOf('tcp', 'udp'),
  dataPath: oneOf('auto', 'relay', 'nftables', 'ipvs', 'proxy', 'http', 'none'),
  scheduler: oneOf('round-robin', 'weighted', 'least-connections', 'source-hash'),
  prefer: oneOf('any', 'local'),
  backends: (value) => isArrayOf(value, isDesiredBackend),
  healthCheck: isHealthCheck,
  proxyProtocol: optional(oneOf('v1', 'v2')),
  allowedSources: optional(isTexts),
  allBackups: optional(isFlag),
  http: orNull(isHttpOptions),
  // Relay settings are never sent to a worker.
  relay: (value) => value === undefined,
});

const isAssignment = isShape<Assignment>({
  frontend: isDesiredFrontend,
  carries: isFlag,
  preferredPort: isCount,
  preferred: isTexts,
});

const isEndIdle = isShape<{ readonly kind: 'end-idle' } & EndIdle>({
  kind: oneOf('end-idle'),
  requestId: isCount,
  frontend: isText,
  backend: isText,
  limit: isShape<IdleLimit>({ connections: isCount, silentMs: isCount }),
});

const isBackendReport = isShape<BackendReport>({
  name: isText,
  address: isText,
  port: isCount,
  weight: isCount,
  state: oneOf('up', 'degraded', 'down', 'draining'),
  sinceWallMs: isCount,
  reason: isText,
  connections: isCount,
  totalConnections: isCount,
  judged: isFlag,
  gone: isFlag,
  silent: optional(isFlag),
  failingChecks: optional(isTexts),
  refuses: optional(isFlag),
  unauthorized: optional(isFlag),
  cannotProbe: optional(isFlag),
  badCertificate: optional(isFlag),
  certExpires: optional(isText),
  bypassed: optional(isFlag),
  standby: optional(isFlag),
  lastResort: optional(isFlag),
  resetting: optional(isFlag),
});

const isReport = isShape<FrontendReport>({
  name: isText,
  port: isCount,
  serving: isFlag,
  error: isTextOrNull,
  clients: isCount,
  counters: isShape<ProxyCounters>({
    accepted: isCount,
    unserved: isCount,
    overLimit: isCount,
    connectFailures: isCount,
  }),
  backends: (value) => isArrayOf(value, isBackendReport),
});

const isVerdict = isShape<BackendVerdict>({
  name: isText,
  address: isText,
  port: isCount,
  health: isShape<Health>({
    verdict: oneOf('unknown', 'up', 'down'),
    tier: optional(oneOf(...TIERS)),
    failingChecks: optional(isTexts),
    hung: optional(isFlag),
    slow: optional(isFlag),
    stopping: optional(isFlag),
    resetDue: optional(isFlag),
    overdue: optional(isFlag),
    passed: optional(isFlag),
    cannotProbe: optional(isFlag),
    certificate: optional(
      isShape<ServerCertificate>({
        expires: isText,
        hasExpired: isFlag,
        authority: isText,
        lacks: isTexts,
      }),
    ),
    acceptsTcp: isFlag,
    ownPortAccepts: optional(isFlag),
    suspect: isFlag,
    streak: isCount,
    misses: isCount,
    gone: isFlag,
    silent: optional(isFlag),
    refuses: isFlag,
    reason: isText,
  }),
  sinceWallMs: isCount,
});

const isVerdicts = isShape<FrontendVerdicts>({
  frontend: isText,
  backends: (value) => isArrayOf(value, isVerdict),
});

const isFailed = isShape<Failed>({
  kind: oneOf('failed'),
  frontend: isText,
  backend: isText,
  failure: isShape<ConnectFailure>({
    kind: oneOf('refused', 'timeout', 'local'),
    reason: isText,
  }),
});
