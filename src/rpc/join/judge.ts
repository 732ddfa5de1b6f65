/**
 * Lets a joining host or a worker verify that it has reached a member of the right cluster. Such a
 * client knows only the hash of the cluster CA's public key.
 */
import type { X509Certificate } from 'node:crypto';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { succeedsCa } from '../../pki/endorsement.ts';
import { caHashOf, inspectNodeCertificate, isSignedBy, timeValidity } from '../../pki/inspect.ts';

/** The CA that signed the leaf of a chain. */
export function issuerIn([leaf, ...issuers]: readonly X509Certificate[]):
  | X509Certificate
  | undefined {
  return leaf && issuers.find((issuer) => isSignedBy(leaf, issuer));
}

/**
 * Returns null if the server's certificate chain is trusted, or else the reason to reject it. The
 * chain is trusted if `caHash` names the cluster CA, or the CA that issued the cluster CA.
 *
 * @param followsRotation also accept a CA that has replaced the named one in a rotation; the caller
 *   must then trust the new CA's hash from now on
 */
export function judgeByCaHash(
  chain: readonly X509Certificate[],
  caHash: string,
  wallNowMs: Millis,
  followsRotation = false,
): OperatingError | null {
  const [leaf, ...issuers] = chain;
  const node = leaf === undefined ? null : inspectNodeCertificate(leaf);
  if (leaf === undefined || node === null) return notHoldfast();
  const ca = issuerIn(chain);
  if (ca === undefined) return hashMismatch(caHash, null);
  const isTrusted =
    caHashOf(ca) === caHash ||
    issuers.some((parent) => caHashOf(parent) === caHash && isSignedBy(ca, parent)) ||
    (followsRotation && succeedsCa(ca, caHash));
  if (!isTrusted) return hashMismatch(caHash, caHashOf(ca));
  const time = timeValidity(node, wallNowMs);
  if (time === 'valid') return null;
  return new OperatingError({
    code: 'certificate-time',
    message:
      `the member's certificate is valid from ${new Date(node.notBeforeMs).toISOString()} to ` +
      `${new Date(node.notAfterMs).toISOString()}, but the local time is ` +
      new Date(wallNowMs).toISOString(),
    hint: 'set the clocks of both hosts, then try again',
  });
}

function hashMismatch(expected: string, shown: string | null): OperatingError {
  return new OperatingError({
    code: 'ca-hash-mismatch',
    message:
      `the cluster CA does not match: expected ${expected}, ` +
      `the member presented ${shown ?? 'no CA that signed its certificate'}`,
    hint: 'use the hash that `holdfast token create --print-join-command` prints on a member',
  });
}

function notHoldfast(): OperatingError {
  return new OperatingError({
    code: 'not-holdfast',
    message: 'the server is not a member of a Holdfast cluster',
    hint: 'use the address and gRPC port of a member (default: 7443)',
  });
}
