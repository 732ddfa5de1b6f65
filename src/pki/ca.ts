/**
 * The cluster CA: its validation when it is loaded, and the signer that issues the members'
 * certificates. Every voter has the CA key, so that any leader can sign.
 */
import {
  createPrivateKey,
  createPublicKey,
  type KeyObject,
  type X509Certificate,
} from 'node:crypto';
import type { Clock, Millis } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import type { CertificateSigner } from '../cluster/ports.ts';
import { type Endorser, endorse } from './endorsement.ts';
import { caHashOf, isSignedBy, parseCertificates, publicKeyHash } from './inspect.ts';
import { type Issuer, inlineIssuer } from './issuer.ts';
import { checkCaTime } from './validity.ts';

const MIN_RSA_BITS = 2_048;

export interface Ca {
  /** PEM. */
  readonly certificate: string;
  /** The private key in PEM. Null on a member that does not have it, and so cannot sign. */
  readonly key: string | null;
  /** `sha256:HEX` of the public key. */
  readonly hash: string;
  /** The parsed certificates of the bundle; the first one signs. */
  readonly authorities: readonly X509Certificate[];
}

/**
 * Checks a CA given in PEM: the certificate must be a CA certificate that is valid now, and the key
 * must belong to it.
 *
 * @param wallNowMs null skips the check of the validity period. That is for a host that loads its
 *   stored CA, because its clock may still be at 1970.
 * @throws OperatingError `ca-invalid`, `ca-key-invalid`, `ca-key-mismatch`, `ca-key-unsupported`,
 *   `ca-expired`
 */
export function loadCa(options: {
  readonly certificate: string;
  readonly key: string | null;
  readonly wallNowMs: Millis | null;
}): Ca {
  const authorities = parseCertificates(options.certificate);
  const [first] = authorities ?? [];
  if (authorities === null || first === undefined) {
    throw caError('ca-invalid', 'the CA certificate is not a PEM certificate');
  }
  if (!first.ca || !isSelfConsistent(first)) {
    throw caError('ca-invalid', 'the given certificate is not a CA certificate');
  }
  if (options.wallNowMs !== null) checkCaTime(authorities, options.wallNowMs);
  if (options.key !== null) checkKey(options.key, first);
  return {
    certificate: options.certificate,
    key: options.key,
    hash: caHashOf(first),
    authorities,
  };
}

/** What the signer needs from a running member in order to sign certificates for other hosts. */
export interface SigningMember {
  readonly endorser: Endorser;
  /** Throws if the wall clock is evidently wrong. */
  readonly checkClock: () => void;
}

/**
 * Creates a signer that loads the X.509 library on first use.
 *
 * @param source the CA, or a function that returns the current CA if it can be rotated meanwhile
 */
export function certificateSigner(
  source: Ca | (() => Ca),
  clock: Clock,
  member?: SigningMember,
  issuer: Issuer = inlineIssuer,
): CertificateSigner {
  const current = typeof source === 'function' ? source : () => source;
  return {
    get caCertificate() {
      return current().certificate;
    },
    get caHash() {
      return current().hash;
    },
    get caKey() {
      return current().key;
    },
    checkClock: () => member?.checkClock(),
    async sign(request) {
      const ca = current();
      member?.checkClock();
      if (ca.key === null) {
        throw new OperatingError({
          code: 'ca-key-missing',
          message: 'this node has no CA key and cannot sign certificates',
          hint: 'transfer the leadership to a voter that has it',
        });
      }
      const { admits, ...subject } = request;
      // An endorsement is this member's signed statement that it admitted the new member. A member
      // that was offline during the join does not know the new member's key. If the new member has
      // become leader, the endorsement lets that member accept it. A speaker never leads, so it
      // gets no endorsement.
      const endorsement =
        admits?.joinsAs === 'speaker'
          ? ''
          : admits &&
            member &&
            endorse(
              member.endorser,
              subject.clusterId,
              { id: subject.nodeId, publicKeyHash: admits.publicKeyHash },
              admits.joinsAs === 'voter',
            );
      return issuer('issueNodeCertificate', {
        ...subject,
        ca: { certificate: ca.certificate, key: ca.key },
        endorsement,
        wallNowMs: clock.wallNow(),
      });
    },
    publicKeyHashOf: (csr) => issuer('requestKeyHash', csr),
  };
}

/**
 * A self-signed CA certificate must have a valid signature by its own key. An intermediate one
 * always passes, because its issuer's key is not at hand.
 */
function isSelfConsistent(certificate: X509Certificate): boolean {
  return certificate.issuer !== certificate.subject || isSignedBy(certificate, certificate);
}

function checkKey(keyPem: string, certificate: X509Certificate): void {
  const key = parseKey(keyPem);
  if (key === null) throw caError('ca-key-invalid', 'the CA key is not a PEM private key');
  if (publicKeyHash(createPublicKey(key)) !== publicKeyHash(certificate.publicKey)) {
    throw caError('ca-key-mismatch', 'the CA key does not match the CA certificate');
  }
  const details = key.asymmetricKeyDetails;
  const known = ['prime256v1', 'secp384r1', 'secp521r1'].includes(details?.namedCurve ?? '');
  const rsa = key.asymmetricKeyType === 'rsa' && (details?.modulusLength ?? 0) >= MIN_RSA_BITS;
  if (!known && !rsa) {
    throw new OperatingError({
      code: 'ca-key-unsupported',
      message: `the CA key type is not supported (${key.asymmetricKeyType})`,
      hint: 'use an ECDSA key on P-256, P-384 or P-521, or an RSA key of 2,048 bits or more',
    });
  }
}

function parseKey(pem: string): KeyObject | null {
  try {
    return createPrivateKey(pem);
  } catch {
    return null;
  }
}

function caError(code: string, message: string): OperatingError {
  return new OperatingError({
    code,
    message,
    hint: 'provide the CA certificate and its unencrypted private key in PEM format',
  });
}
