/** Reads the HTTP response to a probe, and determines what it says about the backend. */
import type { IncomingMessage } from 'node:http';
import type { Socket } from 'node:net';
import { errorCode } from '../../base/errors.ts';
import type { ProbeResult } from './health.ts';
import { excludedEtcd, failingChecksIn } from './kubernetes-checks.ts';

const MAX_BODY_BYTES = 64 * 1024;
/**
 * A probe reads at most this many body chunks, or interim (1xx) responses. Each takes a turn of the
 * event loop, and probes may run in the agent's own loop, which a server must not keep busy.
 */
export const MAX_PIECES = 64;

export type Judgment = Pick<ProbeResult, 'healthy' | 'reason' | 'failingChecks' | 'unauthorized'>;

export interface Expectation {
  readonly expectStatus: number;
  readonly hasCredentials: boolean;
  /** The request asked the server to skip its etcd checks, because the full check was slow. */
  readonly withoutEtcd: boolean;
}

type StatusLine = Pick<IncomingMessage, 'statusCode' | 'statusMessage'>;

/** The judgment by status code alone. */
export function judgeStatus(response: StatusLine, expected: Expectation): Judgment {
  const { expectStatus, hasCredentials } = expected;
  const status = response.statusCode ?? 0;
  const text = `${status} ${response.statusMessage?.slice(0, 80) ?? ''}`.trim();
  if (status === expectStatus) return { healthy: true, reason: text };
  if (status === 401 || status === 403) {
    const reason = `up, ${hasCredentials ? 'credentials' : 'anonymous'} refused`;
    return { healthy: true, unauthorized: true, reason };
  }
  return { healthy: false, reason: status < 400 ? `${text}, not ${expectStatus}` : text };
}

/** Returns `judgment`, extended by the failing Kubernetes checks that the response body names. */
export function judgeBody(
  judgment: Judgment,
  body: string,
  { withoutEtcd }: Expectation,
): Judgment {
  const failingChecks = failingChecksIn(body);
  if (failingChecks.length > 0) {
    const reason = `${judgment.reason}, failing: ${failingChecks.join(', ')}`;
    return { healthy: false, failingChecks, reason };
  }
  // An etcd-only server of k3s listens on the API's port, and gives this as its Status message.
  if (!judgment.healthy && body.includes('"apiserver disabled"'))
    return { ...judgment, reason: `${judgment.reason}, apiserver disabled` };
  if (!withoutEtcd || !excludedEtcd(body)) return judgment;
  return { healthy: false, failingChecks: ['etcd'], reason: 'timed out, failing: etcd' };
}

/** Calls `onBody` with what has arrived when the body ends or exceeds its limits. */
export function readBody(response: IncomingMessage, onBody: (body: string) => void): void {
  let body = '';
  let pieces = 0;
  response.on('error', () => undefined);
  response.on('end', () => onBody(body));
  response.on('data', (chunk: Buffer) => {
    body += chunk.toString('latin1');
    if (body.length <= MAX_BODY_BYTES && ++pieces <= MAX_PIECES) return;
    onBody(body);
    response.destroy();
  });
}

/** The parser's errors for a status line with extra blanks, and for a repeated `Content-Length`. */
const TOLERATED_ERRORS: ReadonlySet<string> = new Set([
  'HPE_INVALID_VERSION',
  'HPE_INVALID_STATUS',
  'HPE_UNEXPECTED_CONTENT_LENGTH',
  'HPE_INVALID_CONTENT_LENGTH',
]);
const STATUS_LINE = /^[\r\n]*HTTP\/\d\.\d[ \t]+(\d{3})(?:[ \t]+([ -~]*)|[\r\n])/;
/** Matches if a line ends in LF alone before the headers have ended. */
const BARE_LF = /^(?:[^\r\n]+\r\n)*[^\r\n]*\n/;
const MAX_STATUS_LINE_BYTES = 256;

/**
 * Records the first bytes of the next response on a socket, so that a probe can judge the backend
 * by the status line alone. That is needed in two cases:
 *
 * - Node's parser rejects the response, even in its lenient mode, although HAProxy's health checks
 *   accept it. An example is `HTTP/1.1 200 OK` with two spaces.
 * - A line of the response ends in LF alone. The server is then usually a script such as `echo … |
 *   nc -l`, which refuses all other connections until the client has closed this one. So the probe
 *   must close the connection without waiting for the rest of the response.
 */
export class ResponseStart {
  #text = '';
  #socket: Socket | undefined;
  readonly #onScript: (status: StatusLine) => void;
  readonly #append = (chunk: Buffer): void => {
    this.#text += chunk.toString('latin1', 0, MAX_STATUS_LINE_BYTES - this.#text.length);
    const status = BARE_LF.test(this.#text) ? this.#status() : null;
    // After an informational status, the final one is still to come.
    if (status === null || (status.statusCode ?? 0) < 200) return;
    this.#onScript(status);
    // The socket is destroyed a tick later, because the HTTP parser is about to read this chunk,
    // and needs the socket for that.
    process.nextTick(() => this.#socket?.destroy());
  };

  /** @param onScript called when a script's status line has arrived; the socket then closes */
  constructor(onScript: (status: StatusLine) => void) {
    this.#onScript = onScript;
  }

  /** Sees each chunk before the parser does. */
  watch(socket: Socket): void {
    this.#socket = socket.prependListener('data', this.#append);
  }

  /** Stops watching the socket, which may go on to carry further probes. */
  stop(): void {
    this.#socket?.off('data', this.#append);
  }

  /**
   * If the parser has rejected the response for one of the `TOLERATED_ERRORS`, returns its status
   * line. Returns null for any other error.
   */
  statusDespite(error: Error): StatusLine | null {
    return TOLERATED_ERRORS.has(errorCode(error) ?? '') ? this.#status() : null;
  }

  #status(): StatusLine | null {
    const [, code, statusMessage] = STATUS_LINE.exec(this.#text) ?? [];
    return code === undefined ? null : { statusCode: Number(code), statusMessage };
  }
}
