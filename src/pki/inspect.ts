/**
 * Reads and verifies certificates: node, cluster, validity period and issuer. It is synchronous and
 * uses only `node:crypto`, because every handshake calls it. Signing is in issue.ts.
 *
 * The signature and the validity period are reported separately. A member whose certificate expired
 * while it was off is still accepted if its public key is the one that the cluster has recorded for
 * it, and only the caller knows those keys.
 */
import { createHash, type KeyObject, X509Certificate } from 'node:crypto';
import type { Millis } from '../base/clock.ts';

/** More certificates than this in one bundle are refused. */
const MAX_BUNDLE_CERTIFICATES = 16;

const idPattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
const uriPattern = /^URI:holdfast:\/\/([^/,\s]+)\/([^/,\s]+)$/;

/** The contents of a node certificate. */
export interface NodeCertificate {
  readonly clusterId: string;
  readonly nodeId: string;
  /** The member's name when it was signed; for display. */
  readonly name: string;
  /** Wall-clock ms since 1970. */
  readonly notBeforeMs: Millis;
  readonly notAfterMs: Millis;
  /** Lower-case hex SHA-256 of the SubjectPublicKeyInfo. */
  readonly publicKeyHash: string;
}

export type TimeValidity = 'valid' | 'expired' | 'not-yet-valid';

/** Reports a member that was accepted by its key although its certificate is not valid now. */
export type TimeAlarm = (nodeId: string, time: TimeValidity, certificate?: NodeCertificate) => void;

/** Whether `id` is valid as a cluster's or a node's ID, which is embedded in certificate names. */
export function isIdentifier(id: string): boolean {
  return idPattern.test(id);
}

/** The URI by which a certificate names its node. */
export function nodeUri(clusterId: string, nodeId: string): string {
  return `holdfast://${clusterId}/${nodeId}`;
}

/** Lower-case hex SHA-256 of the key's SubjectPublicKeyInfo (RFC 5280 4.1). */
export function publicKeyHash(key: KeyObject): string {
  const spki = key.export({ type: 'spki', format: 'der' });
  return createHash('sha256').update(spki).digest('hex');
}

/** The value of `join --ca-hash`, in kubeadm's format: `sha256:HEX` of the CA's public key. */
export function caHashOf(certificate: X509Certificate): string {
  return `sha256:${publicKeyHash(certificate.publicKey)}`;
}

/** The certificates in a PEM text, in order; null if it is invalid. */
export function parseCertificates(pem: string): readonly X509Certificate[] | null {
  const blocks = pem.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  if (blocks.length === 0 || blocks.length > MAX_BUNDLE_CERTIFICATES) return null;
  try {
    return blocks.map((block) => new X509Certificate(block));
  } catch {
    return null;
  }
}

/** Parses a Holdfast node certificate; null for any other certificate. */
export function inspectNodeCertificate(certificate: X509Certificate): NodeCertificate | null {
  try {
    return readNodeCertificate(certificate);
  } catch {
    // Any client can present a certificate, including one with fields that cannot be decoded.
    return null;
  }
}

function readNodeCertificate(certificate: X509Certificate): NodeCertificate | null {
  const uris = (certificate.subjectAltName ?? '').split(', ').filter((n) => n.startsWith('URI:'));
  const match = uris.length === 1 ? uriPattern.exec(uris[0] ?? '') : null;
  const [, clusterId = '', nodeId = ''] = match ?? [];
  if (!isIdentifier(clusterId) || !isIdentifier(nodeId) || certificate.ca) return null;
  return {
    clusterId,
    nodeId,
    name: /^CN=(.*)$/m.exec(certificate.subject)?.[1] ?? '',
    notBeforeMs: certificate.validFromDate.getTime(),
    notAfterMs: certificate.validToDate.getTime(),
    publicKeyHash: publicKeyHash(certificate.publicKey),
  };
}

/** Whether `issuer` is a CA that signed `certificate`, whatever the time. */
export function isSignedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return issuer.ca && certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
}

export function timeValidity(
  span: { readonly notBeforeMs: Millis; readonly notAfterMs: Millis },
  wallNowMs: Millis,
): TimeValidity {
  if (wallNowMs < span.notBeforeMs) return 'not-yet-valid';
  return wallNowMs > span.notAfterMs ? 'expired' : 'valid';
}

/** Whether two thirds of a certificate's life are over. */
export function renewalDue(
  span: { readonly notBeforeMs: Millis; readonly notAfterMs: Millis },
  wallNowMs: Millis,
): boolean {
  const lifeMs = span.notAfterMs - span.notBeforeMs;
  return wallNowMs >= span.notBeforeMs + (lifeMs * 2) / 3;
}
