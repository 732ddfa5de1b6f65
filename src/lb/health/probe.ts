/**
 * Probes one backend, to learn whether it would serve the *next* client. Most routine probes reuse
 * a keep-alive connection, because TLS handshakes would dominate their CPU cost. But a server that
 * has closed its port still responds on old connections, so a probe that follows a failure opens a
 * new one. If the keep-alive connection is lost, a new probe starts at once.
 *
 * Handshakes use the cheapest widely supported key exchange, and resume the last session if
 * certificates are not verified.
 *
 * Certificates are verified only if the spec names a CA, because no CA exists before kubeadm has
 * run. A probe sends credentials only to a verified server. The certificates of API servers are
 * also compared with each other (certificates.ts).
 */

import type { X509Certificate } from 'node:crypto';
import * as http from 'node:http';
import * as https from 'node:https';
import { connect, type Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import { unreachable } from '../../base/assert.ts';
import { afterReading, type Clock, type Millis } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import { hostPort } from '../../base/ip.ts';
import { deniedHere, isDenial } from '../../base/tcp-probe.ts';
import type { HealthCheck } from '../ports.ts';
import { CertificateWatch } from './certificate-watch.ts';
import type { LateAnswer, ProbeResult } from './health.ts';
import { pathWithoutEtcd } from './kubernetes-checks.ts';
import { sendHeader, withHeader } from './proxy-header.ts';
import {
  type Judgment,
  judgeBody,
  judgeStatus,
  MAX_PIECES,
  ResponseStart,
  readBody,
} from './response.ts';
import { type TrustDeps, type TrustOptions, trustReader } from './tls-trust.ts';

export interface ProbeTarget {
  readonly address: string;
  readonly port: number;
}

/** Whether a probe may reuse a keep-alive connection. */
export type ConnectionReuse = 'any connection' | 'new connection';

/** Probes once; never rejects. If `signal` aborts it, the result is arbitrary. */
export type Prober = (
  target: ProbeTarget,
  signal: AbortSignal,
  way?: ConnectionReuse,
) => Promise<ProbeResult>;

export type ProbeDeps = TrustDeps;

/**
 * The key exchange groups that a probe offers, which nearly every server supports. Node's default
 * list costs more CPU time: its first choice is expensive, and it includes secp384r1, which OpenSSL
 * servers then pick, at three times the cost.
 */
const CHEAP_GROUPS = 'X25519:prime256v1';
const NO_HTTP = 'connected, but the response is not HTTP';
const NO_TLS = 'connected, but the response is not TLS';
/** TLS sessions are remembered for at most this many backends of one frontend. */
const SESSIONS_MAX = 100;
/** A server that has not responded in this time is considered hung. */
const HUNG_AFTER_MS: Millis = 30_000;

export function createProber(check: HealthCheck, deps: ProbeDeps): Prober {
  const { port } = check;
  const prober = proberByType(check, deps);
  if (port === undefined) return prober;
  return async ({ address }, signal, way) => {
    const result = await prober({ address, port }, signal, way);
    return { ...result, reason: `${result.reason} (check port ${port})` };
  };
}

function proberByType(check: HealthCheck, deps: ProbeDeps): Prober {
  switch (check.type) {
    case 'none':
      return () => Promise.resolve({ acceptsTcp: true, healthy: true, reason: 'not checked' });
    case 'tcp':
      return (target, signal) => probeTcp(target, check, deps.clock, signal);
    case 'http':
      return webProber(check, deps.clock, plainAgents(check));
    case 'https':
      return webProber(check, deps.clock, httpsAgents(check, deps));
    default:
      return unreachable(check.type);
  }
}

/** A keep-alive connection is replaced after this many probes. */
const PROBES_OF_CONNECTION = 5;
/** The idle timeout of a keep-alive connection. */
const KEPT_IDLE_MS: Millis = 30_000;

interface RequestOptions {
  readonly agent: http.Agent;
  readonly token?: string | undefined;
  /** Whether the connection stays open for the next probe. */
  readonly keeps: boolean;
  readonly withoutEtcd?: boolean;
  readonly onCertificate?: (certificate: X509Certificate | undefined) => void;
}

/**
 * How a probe connects. `full handshake` opens a new connection without resuming a TLS session,
 * because a resumed session does not show the server's certificate.
 */
type Connection = ConnectionReuse | 'full handshake';

interface Agents {
  /** The `http.Agent` for the next probe, which may hold a keep-alive connection. */
  next(way: Connection): Promise<Pick<RequestOptions, 'agent' | 'token'>>;
  /**
   * Offers all key exchange groups from now on, instead of only `CHEAP_GROUPS`. Returns false if
   * all were offered already.
   */
  widen(): boolean;
}

function webProber(check: HealthCheck, clock: Clock, agents: Agents): Prober {
  const used = new Map<string, number>();
  const certificates = new CertificateWatch(check, clock);
  const probe = async (
    target: ProbeTarget,
    signal: AbortSignal,
    way: ConnectionReuse,
  ): Promise<ProbeResult> => {
    const name = hostPort(target.address, target.port);
    const uses = way === 'new connection' ? 0 : ((used.get(name) ?? 0) + 1) % PROBES_OF_CONNECTION;
    used.set(name, uses);
    const options: RequestOptions = certificates.isDue(name, way === 'new connection')
      ? {
          ...(await agents.next('full handshake')),
          keeps: false,
          onCertificate: (certificate) => certificates.note(name, certificate),
        }
      : { ...(await agents.next(way)), keeps: uses > 0 };
    const result = await probeAndDiagnose(target, check, clock, signal, options);
    // The server closed the idle keep-alive connection just as the probe reused it. That is no
    // failure of the backend, so probe again on a new connection.
    if (result === 'lost') return probe(target, signal, 'new connection');
    const certificate = certificates.of(name);
    return certificate === undefined ? result : { ...result, certificate };
  };
  return async (target, signal, way = 'new connection') => {
    try {
      const result = await probe(target, signal, way);
      if (result.reason !== NO_TLS || !agents.widen()) return result;
      return await probe(target, signal, 'new connection');
    } catch (error) {
      // The probe itself cannot run, for example with an unreadable CA file or an invalid path.
      // That is no reason to refuse clients, so find out at least whether the backend accepts TCP.
      const { acceptsTcp } = await probeTcp(target, check, clock, signal);
      const reason = `cannot probe: ${describeError(error)}`;
      return { acceptsTcp, healthy: false, cannotProbe: true, reason };
    }
  };
}

/**
 * Probes an API server, and tells a hung server from a hung etcd. Both make the probe time out,
 * because the server waits longer for etcd than the probe waits for the server. So if the probe is
 * slow, a second request with the same deadline asks for all checks except etcd's. If that one is
 * answered, the server itself does not hang.
 */
async function probeAndDiagnose(
  target: ProbeTarget,
  check: HealthCheck,
  clock: Clock,
  signal: AbortSignal,
  options: RequestOptions,
): Promise<ProbeResult | 'lost'> {
  const probe = probeHttp(target, check, clock, signal, options);
  const path = pathWithoutEtcd(check.path);
  if (path === null) return probe;
  let found: ProbeResult | undefined;
  const timer = afterReading(clock, check.timeoutMs * 0.25, async () => {
    const rest = { ...check, path, timeoutMs: check.timeoutMs * 0.75 };
    const once = { ...options, keeps: false, withoutEtcd: true };
    const diagnosis = await probeHttp(target, rest, clock, signal, once);
    if (diagnosis === 'lost') return;
    diagnosis.late?.giveUp();
    found = diagnosis;
  });
  const result = await probe.finally(() => timer.cancel());
  if (result === 'lost' || result.late === undefined) return result;
  if (found?.failingChecks === undefined) return result;
  result.late.giveUp();
  return { ...found, timedOut: true };
}

/**
 * Provides the `http.Agent`s of HTTPS probes, with the certificate verification that the check asks
 * for. An agent is reused until the trust settings change.
 */
function httpsAgents(check: HealthCheck, deps: ProbeDeps): Agents {
  let trust = trustReader({ ...check, groups: CHEAP_GROUPS }, deps);
  let isWide = false;
  let known: { readonly options: TrustOptions; readonly byWay: ByWay } | null = null;
  return {
    async next(way) {
      const options = await trust();
      if (known?.options !== options) {
        known?.byWay['any connection'].destroy();
        known = { options, byWay: byWay(check, (way) => httpsAgent(options, way)) };
      }
      return { agent: known.byWay[way], token: options.token };
    },
    widen() {
      if (isWide) return false;
      isWide = true;
      trust = trustReader(check, deps);
      return true;
    },
  };
}

type ByWay = Readonly<Record<Connection, http.Agent>>;

function byWay(check: HealthCheck, create: (way: Connection) => http.Agent): ByWay {
  return {
    'any connection': withHeader(create('any connection'), check),
    'new connection': withHeader(create('new connection'), check),
    'full handshake': withHeader(create('full handshake'), check),
  };
}

function httpsAgent({ token: _, ...options }: TrustOptions, way: Connection): https.Agent {
  const keepAlive = way === 'any connection';
  const resumes = !options.rejectUnauthorized && way !== 'full handshake';
  const maxCachedSessions = resumes ? SESSIONS_MAX : 0;
  return new https.Agent({ keepAlive, timeout: KEPT_IDLE_MS, maxCachedSessions, ...options });
}

function plainAgents(check: HealthCheck): Agents {
  const agents = byWay(
    check,
    (way) => new http.Agent({ keepAlive: way === 'any connection', timeout: KEPT_IDLE_MS }),
  );
  return { next: async (way) => ({ agent: agents[way] }), widen: () => false };
}

function probeTcp(
  target: ProbeTarget,
  check: HealthCheck,
  clock: Clock,
  signal: AbortSignal,
): Promise<ProbeResult> {
  return new Promise((resolve) => {
    const socket = connect({ host: target.address, port: target.port, autoSelectFamily: false });
    const end = (result: ProbeResult): void => {
      timer.cancel();
      signal.removeEventListener('abort', abort);
      socket.destroy();
      resolve(result);
    };
    const fail = (reason: string, refused = false): void =>
      end({ acceptsTcp: false, healthy: false, reason, ...(refused && { refused }) });
    const abort = (): void => fail('cancelled');
    const timer = afterReading(clock, check.timeoutMs, () =>
      fail(`timed out after ${check.timeoutMs} ms`),
    );
    signal.addEventListener('abort', abort);
    socket.once('connect', () => {
      sendHeader(socket, check);
      end({ acceptsTcp: true, healthy: true, reason: 'connects' });
    });
    socket.on('error', (error) => fail(connectErrorReason(error), isRefusal(error)));
  });
}

function probeHttp(
  target: ProbeTarget,
  check: HealthCheck,
  clock: Clock,
  signal: AbortSignal,
  way: RequestOptions,
): Promise<ProbeResult | 'lost'> {
  return new Promise((resolve) => {
    let acceptsTcp = false;
    let lost: Promise<void> | undefined;
    const request = startRequest(target, check, way);
    const expected = {
      expectStatus: check.expectStatus,
      hasCredentials: check.certFile !== undefined || check.tokenFile !== undefined,
      withoutEtcd: way.withoutEtcd === true,
    };
    /**
     * The judgment by the status line, set once the headers have arrived. It becomes the probe's
     * result if the body never follows.
     */
    let judgment: Judgment | undefined;
    const conclude = (found: Judgment): void =>
      resolve({ acceptsTcp, ...found, ...(lost && { lost }) });
    const fail = (reason: string, refused = false): void =>
      conclude(judgment ?? { healthy: false, reason, ...(refused && { refused }) });
    const start = new ResponseStart((status) => conclude(judgeStatus(status, expected)));
    const abort = (): void => {
      fail('cancelled');
      request.destroy();
    };
    const timer = afterReading(clock, check.timeoutMs, () => {
      if (acceptsTcp && judgment === undefined) {
        const reason = `connected, but no answer within ${check.timeoutMs} ms`;
        resolve({ acceptsTcp, healthy: false, reason, late: lateAnswer(request, clock) });
        return;
      }
      fail(`timed out after ${check.timeoutMs} ms`);
      request.destroy();
    });
    signal.addEventListener('abort', abort);
    request.on('socket', (socket: Socket) => {
      start.watch(socket);
      acceptsTcp = request.reusedSocket || check.proxyHeader !== undefined;
      if (!acceptsTcp) {
        socket.once('connect', () => {
          acceptsTcp = true;
        });
      }
      if (!way.keeps) lastProbes.add(socket);
      // Only the loss of a reused connection is reported. A close after the first response merely
      // means that the server does not use keep-alive.
      else if (request.reusedSocket) lost = whenClosed(socket);
    });
    request.on('response', (response) => {
      if (response.socket instanceof TLSSocket)
        way.onCertificate?.(response.socket.getPeerX509Certificate());
      const byStatus = judgeStatus(response, expected);
      judgment = byStatus;
      if (byStatus.healthy && !expected.withoutEtcd) conclude(byStatus);
      readBody(response, (body) => conclude(judgeBody(byStatus, body, expected)));
    });
    request.on('error', (error) => {
      if (request.reusedSocket && !signal.aborted && errorCode(error) === 'ECONNRESET') {
        resolve('lost');
      }
      const status = start.statusDespite(error);
      if (status !== null) judgment ??= judgeStatus(status, expected);
      if (acceptsTcp) fail(answerErrorReason(error));
      else fail(connectErrorReason(error), isRefusal(error));
    });
    request.on('close', () => {
      // If the server answers with a protocol upgrade, Node emits neither a response nor an error,
      // so the probe must fail here.
      fail(NO_HTTP);
      start.stop();
      timer.cancel();
      signal.removeEventListener('abort', abort);
    });
    request.end();
  });
}

/**
 * The connections that have carried their last probe, which asked the server to close them. When
 * one of these closes, that is expected and is not reported as `lost`.
 */
const lastProbes = new WeakSet<Socket>();

/**
 * For each connection, the promise that resolves when it is lost. Its probes share that promise.
 */
const losses = new WeakMap<Socket, Promise<void>>();

function whenClosed(socket: Socket): Promise<void> {
  const known = losses.get(socket);
  if (known !== undefined) return known;
  const { promise, resolve } = Promise.withResolvers<void>();
  socket.once('close', () => {
    if (!lastProbes.has(socket)) resolve();
  });
  losses.set(socket, promise);
  return promise;
}

/**
 * Goes on waiting for the response to a probe that has timed out. If the server closes the
 * connection without a response, that also counts as a sign of life; the next probe will show more.
 */
function lateAnswer(request: http.ClientRequest, clock: Clock): LateAnswer {
  const { promise: came, resolve } = Promise.withResolvers<boolean>();
  const timer = afterReading(clock, HUNG_AFTER_MS, () => {
    resolve(false);
    request.destroy();
  });
  const answered = (): void => {
    timer.cancel();
    resolve(true);
  };
  let isOk = false;
  request.on('response', ({ statusCode }) => {
    isOk = statusCode === 200;
    answered();
  });
  request.on('close', answered);
  return { came, wasOk: () => isOk, giveUp: () => void request.destroy() };
}

function startRequest(
  target: ProbeTarget,
  check: HealthCheck,
  { agent, keeps, token }: RequestOptions,
): http.ClientRequest {
  const options = {
    host: target.address,
    port: target.port,
    path: check.path,
    agent,
    autoSelectFamily: false,
    // A health endpoint is often a script, whose lines end in LF alone, and only the lenient parser
    // accepts those. The strict parser guards against request smuggling, which is no risk here,
    // because the response is never passed on to a client.
    insecureHTTPParser: true,
    ...(check.serverName !== null && { servername: check.serverName }),
    headers: {
      host: check.host ?? hostPort(target.address, target.port),
      'user-agent': 'holdfast-probe',
      ...(token !== undefined && { authorization: `Bearer ${token}` }),
      connection: keeps ? 'keep-alive' : 'close',
    },
  };
  const request = check.type === 'https' ? https.request(options) : http.request(options);
  let pieces = 0;
  return request.on('information', () => {
    if (++pieces > MAX_PIECES && !request.destroyed)
      request.destroy(new Error('the response is too large'));
  });
}

const CONNECT_REASONS: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'connect refused',
  ECONNRESET: 'connection reset',
  EHOSTUNREACH: 'host unreachable',
  ENETUNREACH: 'network unreachable',
  ETIMEDOUT: 'connect timed out',
};

/** Describes a connect error. Anything other than a known errno name is returned unchanged. */
export function connectReason(name: string): string {
  return CONNECT_REASONS[name] ?? name;
}

function isRefusal(error: unknown): boolean {
  return errorCode(error) === 'ECONNREFUSED';
}

function connectErrorReason(error: Error): string {
  if (isDenial(error)) return deniedHere;
  const code = errorCode(error);
  return (code && CONNECT_REASONS[code]) ?? `connect failed: ${describeError(error)}`;
}

function answerErrorReason(error: Error): string {
  const code = errorCode(error) ?? '';
  if (code === 'ECONNRESET') return 'connected, but closed without an answer';
  if (code === 'EPROTO' || code.startsWith('ERR_SSL')) return NO_TLS;
  if (code.startsWith('HPE_')) return NO_HTTP;
  // Certificate errors (CERT_HAS_EXPIRED, ERR_TLS_CERT_ALTNAME_INVALID, …) explain themselves.
  return `connected, but: ${error.message}`;
}
