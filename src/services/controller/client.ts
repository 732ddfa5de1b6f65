/**
 * Sends requests to one API server. The Kubernetes client library supplies kubeconfig parsing,
 * authentication, TLS options and the types, but the requests themselves use `node:https`. The
 * library's own ways cost too much: its generated API classes open a TLS connection for each
 * request, and its informer keeps whole objects in memory.
 */
import type { IncomingMessage } from 'node:http';
import { Agent, type RequestOptions, request } from 'node:https';
import type { KubeConfig } from '@kubernetes/client-node/dist/config.js';
import { describeError } from '../../base/errors.ts';
import type { KubernetesSettings } from '../../cluster/state/kubernetes.ts';

const CONNECT_TIMEOUT_MS = 3_000;
const IDLE_TIMEOUT_MS = 15_000;
/**
 * The timeout of a write that may wait for admission webhooks. It is a little longer than the
 * minute after which an API server ends a request by default.
 */
const ADMISSION_TIMEOUT_MS = 65_000;
const WATCH_SECONDS = 300;
const MAX_RETRY_AFTER_SECONDS = 60;
const MAX_DOCUMENT_CHARS = 32 * 1024 * 1024;

export class ApiError extends Error {
  readonly status: number;
  /** How long to wait after a 429. */
  readonly retryAfterMs: number;

  constructor(status: number, message: string, retryAfterSeconds = 1) {
    super(`${message.slice(0, 500)} (HTTP ${status})`);
    this.status = status;
    this.retryAfterMs =
      1_000 * Math.min(Math.max(1, retryAfterSeconds || 1), MAX_RETRY_AFTER_SECONDS);
  }
}

export class TooLargeError extends Error {
  constructor() {
    super('the response is too large');
  }
}

export interface CallOptions {
  readonly signal?: AbortSignal;
  /** The limit on the size of the response. The default is enough for any single object. */
  readonly maxChars?: number;
}

export type Method = 'GET' | 'POST' | 'PUT' | 'PATCH' | 'STRATEGIC-PATCH' | 'APPLY' | 'DELETE';

const patchTypes: Readonly<Partial<Record<Method, string>>> = {
  PATCH: 'application/merge-patch+json',
  // Merges lists by their keys instead of replacing them.
  'STRATEGIC-PATCH': 'application/strategic-merge-patch+json',
  APPLY: 'application/apply-patch+yaml',
};

export interface Api {
  /** PATCH sends a JSON merge patch. @throws ApiError, or the error of the connection */
  call<T>(method: Method, path: string, body?: object, options?: CallOptions): Promise<T>;
  /** Ends when the server ends the watch. */
  watch<T>(path: string, query: Readonly<Record<string, string>>): AsyncIterable<T>;
}

export type Target = Pick<KubernetesSettings, 'server' | 'serverName' | 'caCertificate'>;

export type ClientConfig = Pick<KubeConfig, 'applyToHTTPSOptions' | 'getCurrentCluster'>;

/**
 * Returns a client configuration that authenticates with a token. It is built without the
 * Kubernetes client library to save memory. Once loaded, the library would stay in the controller
 * and in each Holdfast pod for good.
 */
export function tokenConfig(target: Target, token: () => string): ClientConfig {
  const { server, serverName, caCertificate } = target;
  const agent = new Agent({
    ...(caCertificate !== '' && { ca: caCertificate }),
    ...(serverName !== '' && { servername: serverName }),
  });
  return {
    getCurrentCluster: () => ({ name: 'kubernetes', server, skipTLSVerify: false }),
    async applyToHTTPSOptions(options) {
      const headers = { ...options.headers, authorization: `Bearer ${token()}` };
      Object.assign(options, { agent, headers });
    },
  };
}

export interface ClientOptions {
  /**
   * Whether connections are reused, which is the default. If false, each request opens a new
   * connection.
   */
  readonly keepAlive?: boolean;
  /**
   * Whether writes get a timeout that is long enough for admission webhooks. Reads always keep the
   * short timeout, so with this option a hung server is noticed quickly only by a read.
   */
  readonly awaitsAdmission?: boolean;
  /** The API server also uses this as the name of the field manager of a write. */
  readonly userAgent?: string;
}

export class Client implements Api {
  readonly #config: ClientConfig;
  readonly #options: ClientOptions;
  #agent: RequestOptions['agent'];
  #isClosed = false;

  constructor(config: ClientConfig, options: ClientOptions = {}) {
    this.#config = config;
    this.#options = options;
  }

  async call<T>(method: Method, path: string, body?: object, options?: CallOptions): Promise<T> {
    const isPatient = this.#options.awaitsAdmission === true && method !== 'GET';
    const idleMs = isPatient ? ADMISSION_TIMEOUT_MS : IDLE_TIMEOUT_MS;
    const response = await this.#send(method, path, idleMs, body, options?.signal);
    return parse(await readText(response, options?.maxChars));
  }

  async *watch<T>(path: string, query: Readonly<Record<string, string>>): AsyncIterable<T> {
    const search = new URLSearchParams({
      ...query,
      watch: 'true',
      timeoutSeconds: `${WATCH_SECONDS}`,
    });
    const response = await this.#send(
      'GET',
      `${path}?${search}`,
      WATCH_SECONDS * 1_000 + IDLE_TIMEOUT_MS,
    );
    let rest = '';
    for await (const chunk of response) {
      rest = bounded(rest + chunk);
      if (!chunk.includes('\n')) continue;
      const lines = rest.split('\n');
      rest = lines.pop() ?? '';
      for (const line of lines) yield parse<T>(line);
    }
  }

  /** Aborts all requests. */
  close(): void {
    this.#isClosed = true;
    if (typeof this.#agent === 'object') this.#agent.destroy();
  }

  async #send(
    method: Method,
    path: string,
    idleMs: number,
    body?: object,
    signal?: AbortSignal,
  ): Promise<IncomingMessage> {
    const type = patchTypes[method] ?? 'application/json';
    const verb = method in patchTypes ? 'PATCH' : method;
    const { keepAlive = true, userAgent = 'holdfast' } = this.#options;
    const headers = { accept: 'application/json', 'content-type': type, 'user-agent': userAgent };
    const options: RequestOptions = { method: verb, headers, timeout: CONNECT_TIMEOUT_MS, signal };
    await this.#config.applyToHTTPSOptions(options);
    if (this.#isClosed) throw new Error('the client is closed');
    this.#agent = options.agent;
    if (typeof this.#agent === 'object') Object.assign(this.#agent, { keepAlive });
    const url = `${this.#config.getCurrentCluster()?.server}${path}`;
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const sent = request(url, options, resolve).on('error', reject);
      sent.setTimeout(idleMs, () => sent.destroy(new Error('the request timed out')));
      sent.setNoDelay(true);
      sent.end(body && JSON.stringify(body));
    });
    const { statusCode = 0 } = response.setEncoding('utf8');
    if (statusCode >= 200 && statusCode < 300) return response;
    const message = await readText(response).then(statusMessage).catch(describeError);
    const retryAfter = Number(response.headers['retry-after']);
    throw new ApiError(statusCode, message ?? 'the request failed', retryAfter);
  }
}

/**
 * The message of a Kubernetes Status. Not every error is one: an API server answers in plain text
 * for an unknown API group, and so may a proxy in front of it.
 */
function statusMessage(text: string): string | undefined {
  return text.startsWith('{') ? parse<{ message?: string }>(text).message : undefined;
}

async function readText(response: IncomingMessage, maxChars?: number): Promise<string> {
  let text = '';
  for await (const chunk of response) text = bounded(text + chunk, maxChars);
  return text;
}

function bounded(text: string, maxChars = MAX_DOCUMENT_CHARS): string {
  if (text.length > maxChars) throw new TooLargeError();
  return text;
}

/** Replaces the error of `JSON.parse`, because that quotes its input, which can contain a token. */
function parse<T>(text: string): T {
  try {
    return JSON.parse(text) as T;
  } catch {
    throw new Error('the response is not valid JSON');
  }
}
