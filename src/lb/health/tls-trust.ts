/** What a TLS client verifies servers against, and the credentials that it presents to them. */
import { createSecureContext, getCACertificates, type SecureContext } from 'node:tls';
import type { Clock, Millis } from '../../base/clock.ts';
import type { HealthCheck } from '../ports.ts';

export interface TlsTrust extends Pick<HealthCheck, 'certFile' | 'keyFile' | 'tokenFile'> {
  /** PEM file to verify against. */
  readonly caFile: string | null;
  /** Verify against the system trust store. With neither this nor a file, nothing is verified. */
  readonly systemTrust: boolean;
  /** The name for SNI and certificate verification; null uses the address. */
  readonly serverName: string | null;
  /** Groups for the key agreement, as OpenSSL lists them; Node's own by default. */
  readonly groups?: string;
}

export interface TrustDeps {
  readonly clock: Clock;
  /** Reads a PEM file of this host; rejects as node:fs does. */
  readonly readFile: (path: string) => Promise<string>;
}

/** Options for node:tls. */
export interface TrustOptions {
  readonly secureContext: SecureContext;
  readonly rejectUnauthorized: boolean;
  /** A bearer token; only present if servers are verified. */
  readonly token?: string;
}

/** A changed CA file takes effect within this time. */
const CA_REREAD_MS: Millis = 30_000;
const CREDENTIALS_REREAD_MS: Millis = 5_000;
const BEARER_TOKEN = /^[\x21-\x7e]{1,8192}$/;

interface Material {
  readonly ca: string | string[];
  readonly cert: string | undefined;
  readonly key: string | undefined;
  readonly token: string | undefined;
}

/** Returns the current options: the same object for as long as the files do not change. */
export function trustReader(trust: TlsTrust, deps: TrustDeps): () => Promise<TrustOptions> {
  const verifies = trust.caFile !== null || trust.systemTrust;
  const hasCredentials = trust.certFile !== undefined || trust.tokenFile !== undefined;
  const rereadMs = hasCredentials ? CREDENTIALS_REREAD_MS : CA_REREAD_MS;
  let known: { readonly options: TrustOptions; readonly content: string } | null = null;
  let readAt: Millis = 0;
  return async () => {
    if (hasCredentials && !verifies) throw new Error('credentials require a verified server');
    const now = deps.clock.now();
    if (known !== null && (!verifies || now < readAt + rereadMs)) return known.options;
    try {
      const material = await read(trust, deps);
      const content = JSON.stringify(material);
      if (known?.content !== content) known = { options: optionsOf(trust, material), content };
      readAt = now;
    } catch (error) {
      // A certificate and its key are not replaced atomically, so they may briefly not match. The
      // previous credentials therefore stay in use for a while after an error.
      if (known === null || !hasCredentials || now >= readAt + CA_REREAD_MS) throw error;
    }
    return known.options;
  };
}

async function read(trust: TlsTrust, { readFile }: TrustDeps): Promise<Material> {
  const paths = [trust.caFile ?? undefined, trust.certFile, trust.keyFile, trust.tokenFile];
  const [ca, cert, key, token] = await Promise.all(
    paths.map((path) => (path === undefined ? undefined : readFile(path))),
  );
  // With nothing to trust, `ca` is an empty list. Given an empty string, Node would load its own
  // store of public root certificates.
  return { ca: ca || (trust.systemTrust ? systemRoots() : []), cert, key, token: token?.trim() };
}

function optionsOf(trust: TlsTrust, { ca, cert, key, token }: Material): TrustOptions {
  if (token !== undefined && !BEARER_TOKEN.test(token)) {
    throw new Error(`${trust.tokenFile} must contain one bearer token of at most 8192 characters`);
  }
  const secureContext = createSecureContext({
    ca,
    // A client certificate is used only with TLS 1.3. With TLS 1.2, Node would send the certificate
    // before it has verified the server.
    ...(cert !== undefined && { cert, key, minVersion: 'TLSv1.3' }),
    ...(trust.groups !== undefined && { ecdhCurve: trust.groups }),
  });
  const rejectUnauthorized = trust.caFile !== null || trust.systemTrust;
  return { secureContext, rejectUnauthorized, ...(token !== undefined && { token }) };
}

function systemRoots(): string[] {
  const roots = getCACertificates('system');
  if (roots.length === 0) throw new Error('this host trusts no certificate authority');
  return roots;
}
