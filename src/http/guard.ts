/**
 * Optional access control for the HTTP port: TLS, a token and client certificates. Changed files
 * are reloaded when a client arrives, so a renewed certificate needs no restart. If a changed file
 * is unusable, the agent keeps running with the previous settings.
 */
import { createHash, timingSafeEqual } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import type { IncomingMessage, RequestListener, Server, ServerOptions } from 'node:http';
import { createServer } from 'node:https';
import { TLSSocket } from 'node:tls';
import { describeError, errorCode, OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { type Answer, TEXT } from './answer.ts';

/** Paths of files. */
export interface HttpAccess {
  /** In PEM. */
  readonly tls?: TlsFiles | undefined;
  /** Clients that present the token in this file get read access. */
  readonly tokenFile?: string | undefined;
}

interface TlsFiles {
  /** Includes any intermediate certificates. */
  readonly certificate: string;
  readonly key: string;
  /** Clients with a certificate signed by this CA get read access. */
  readonly clientCa?: string | undefined;
}

const MAX_FILE_BYTES = 256 * 1024;
/** Long enough to resist guessing. */
const tokenPattern = /^[\x21-\x7e]{16,512}$/;

export class Guard {
  readonly #access: HttpAccess;
  readonly #log: Logger;
  #server: ReturnType<typeof createServer> | null = null;
  /** The state of the files at the last check. */
  #seen = '';
  /** The token's hash; null without a token. */
  #token: Buffer | null = null;
  #problem: string | null = null;

  constructor(access: HttpAccess, log: Logger) {
    this.#access = access;
    this.#log = log;
  }

  /** An HTTPS server; null if TLS is not configured. */
  tlsServer(options: ServerOptions, serve: RequestListener): Server | null {
    const { tls } = this.#access;
    if (tls === undefined) return null;
    const clients = { requestCert: tls.clientCa !== undefined, rejectUnauthorized: false };
    const handshakeTimeout = options.requestTimeout;
    this.#server = createServer({ ...options, ...clients, handshakeTimeout }, serve);
    // Reload before the handshake, so that it uses the current files.
    this.#server.prependListener('connection', () => this.#check());
    return this.#server;
  }

  /** The error that locks clients out, for `status`; null if there is none. */
  problem(): string | null {
    this.#check();
    return this.#problem;
  }

  /** The response for an unauthorized client; null if the client is authorized. */
  refusal({ socket, headers }: IncomingMessage): Answer | null {
    const { tls, tokenFile } = this.#access;
    if (tls?.clientCa === undefined && tokenFile === undefined) return null;
    if (tls?.clientCa !== undefined && socket instanceof TLSSocket && socket.authorized)
      return null;
    this.#check();
    const shown = tokenOf(headers.authorization ?? '');
    if (this.#token !== null && timingSafeEqual(hashOf(shown), this.#token)) return null;
    if (tokenFile === undefined) {
      return { status: 403, type: TEXT, body: 'a client certificate is required\n' };
    }
    const body = 'a token is required: as the password in a browser, or as Authorization: Bearer\n';
    // Offer only the scheme Basic, although Bearer is accepted too, because Chromium prompts for
    // credentials only if Basic is the sole scheme. The user enters the token as the password, and
    // the user name is ignored.
    const challenge = { 'www-authenticate': 'Basic realm="Holdfast"' };
    return { status: 401, type: TEXT, body, headers: challenge };
  }

  #check(): void {
    const { tls, tokenFile } = this.#access;
    const paths = [tls?.certificate, tls?.key, tls?.clientCa, tokenFile];
    const now = paths.map((path) => (path === undefined ? '' : stampOf(path))).join();
    if (now === this.#seen) return;
    this.#seen = now;
    try {
      if (tls !== undefined) this.#server?.setSecureContext(readTls(tls));
      if (tokenFile !== undefined) this.#token = hashOf(readToken(tokenFile));
      this.#problem = null;
    } catch (error) {
      this.#problem = `http in agent.yaml: ${describeError(error)}; no restart is needed then`;
      this.#log.warn('http.files-refused', { why: describeError(error) });
    }
  }
}

/** Accepts `Bearer TOKEN`, and `Basic` with the token as the password. */
function tokenOf(authorization: string): string {
  const [scheme = '', value = ''] = authorization.split(' ', 2);
  if (scheme.toLowerCase() === 'bearer') return value;
  if (scheme.toLowerCase() !== 'basic') return '';
  return Buffer.from(value, 'base64')
    .toString()
    .replace(/^[^:]*:/, '');
}

function hashOf(token: string): Buffer {
  return createHash('sha256').update(token).digest();
}

function readToken(path: string): string {
  const token = readSecret(path).trim();
  if (tokenPattern.test(token)) return token;
  throw unusable(path, 'contains no token', 'write 16 to 512 visible characters into it');
}

function readTls({ certificate, key, clientCa }: TlsFiles): Readonly<Record<string, string>> {
  return {
    cert: readText(certificate),
    key: readSecret(key),
    ...(clientCa !== undefined && { ca: readText(clientCa) }),
  };
}

function readSecret(path: string): string {
  const text = readText(path);
  if ((statSync(path).mode & 0o007) === 0) return text;
  throw unusable(path, 'is accessible to all users of this host', `\`chmod 600 ${path}\``);
}

function readText(path: string): string {
  try {
    if (statSync(path).size <= MAX_FILE_BYTES) return readFileSync(path, 'utf8');
  } catch (error) {
    throw unusable(
      path,
      `cannot be read (${errorCode(error) ?? 'unknown error'})`,
      'check the path and its permissions',
    );
  }
  throw unusable(path, 'is too large', 'check the path');
}

function unusable(path: string, why: string, hint: string): OperatingError {
  return new OperatingError({ code: 'http-file-unusable', message: `${path} ${why}`, hint });
}

function stampOf(path: string): string {
  const file = statSync(path, { throwIfNoEntry: false });
  return file === undefined ? 'none' : `${file.ino} ${file.mtimeMs} ${file.size} ${file.mode}`;
}
