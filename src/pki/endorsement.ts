/**
 * Endorsements: a chain of signatures that links a new key to a key that the verifier already
 * trusts. The leader endorses a joiner with its member key, and an old CA endorses its successor.
 * Both let a host that was offline authenticate a peer without asking a third party.
 *
 * A chain is `link~link~…`, newest first; a link is `signerId:signerKey:mayEndorse:signature`. It
 * is carried as a URI in the Authority Information Access extension of the subject's certificate.
 */
import { createHash, createPublicKey, sign, verify, type X509Certificate } from 'node:crypto';
import { publicKeyHash } from './inspect.ts';

export const endorsementScheme = 'holdfast-endorsement:';

/**
 * The longest chain; older links are dropped. A verifier needs one link for each successive signer
 * that it does not know, such as one for each CA rotation that it has missed.
 */
export const MAX_ENDORSEMENT_LINKS = 16;

/**
 * Every signature in a chain covers two strings: a scope, and the ID of the endorsed subject. In a
 * chain of members, the scope is the cluster's ID. In a chain of CAs, both are this constant.
 */
export const caScope = 'ca';

export interface Party {
  readonly id: string;
  readonly publicKeyHash: string;
}

export interface Endorser {
  readonly id: string;
  /** PEM. */
  readonly key: string;
  /** The endorser's own chain; empty if it has none. */
  readonly endorsement: string;
}

export type EndorserTrust = 'trusted' | 'rejected' | 'unknown';

interface Link {
  readonly signer: Party;
  readonly signerKey: Buffer;
  /** Whether the subject may endorse others. */
  readonly mayEndorse: boolean;
  readonly signature: Buffer;
}

/** The chain for `subject`: a new link followed by the endorser's chain. */
export function endorse(
  endorser: Endorser,
  scope: string,
  subject: Party,
  mayEndorse: boolean,
): string {
  const link = [
    endorser.id,
    createPublicKey(endorser.key).export({ type: 'spki', format: 'der' }).toString('base64url'),
    Number(mayEndorse),
    sign('sha256', statement(scope, subject, mayEndorse), endorser.key).toString('base64url'),
  ].join(':');
  return [link, ...linksOf(endorser.endorsement)].slice(0, MAX_ENDORSEMENT_LINKS).join('~');
}

/** The chain in a certificate; empty if it has none. */
export function endorsementOf(certificate: X509Certificate): string {
  return new RegExp(`URI:${endorsementScheme}(\\S+)`).exec(certificate.infoAccess ?? '')?.[1] ?? '';
}

/**
 * Follows the chain from `subject` to the first signer that the verifier knows. True if that signer
 * is trusted, and every link up to it is valid.
 */
export function isEndorsed(
  endorsement: string,
  scope: string,
  subject: Party,
  trustIn: (signer: Party) => EndorserTrust,
): boolean {
  const path: { readonly link: Link; readonly subject: Party }[] = [];
  for (const link of linksOf(endorsement).map(parseLink)) {
    if (path.length > 0 && !link.mayEndorse) return false;
    // The links are collected in reverse, so that verification begins at the trusted signer. A
    // forged chain then fails at the first signature check, and costs no further checks.
    path.unshift({ link, subject: path[0]?.link.signer ?? subject });
    const trust = trustIn(link.signer);
    if (trust === 'unknown') continue;
    return trust === 'trusted' && path.every((step) => isValid(step.link, scope, step.subject));
  }
  return false;
}

/** Whether `ca` replaced the CA with the hash `formerHash`, in one or more rotations. */
export function succeedsCa(ca: X509Certificate, formerHash: string): boolean {
  const subject = { id: caScope, publicKeyHash: publicKeyHash(ca.publicKey) };
  return isEndorsed(endorsementOf(ca), caScope, subject, (signer) =>
    `sha256:${signer.publicKeyHash}` === formerHash ? 'trusted' : 'unknown',
  );
}

function statement(scope: string, subject: Party, mayEndorse: boolean): Buffer {
  const fields = [endorsementScheme, scope, subject.id, subject.publicKeyHash, mayEndorse];
  return Buffer.from(JSON.stringify(fields));
}

function linksOf(endorsement: string): readonly string[] {
  return endorsement === '' ? [] : endorsement.split('~', MAX_ENDORSEMENT_LINKS);
}

function parseLink(text: string): Link {
  const [id = '', key = '', mayEndorse, signature = ''] = text.split(':', 4);
  const signerKey = Buffer.from(key, 'base64url');
  return {
    signer: { id, publicKeyHash: createHash('sha256').update(signerKey).digest('hex') },
    signerKey,
    mayEndorse: mayEndorse === '1',
    signature: Buffer.from(signature, 'base64url'),
  };
}

function isValid(link: Link, scope: string, subject: Party): boolean {
  try {
    const key = createPublicKey({ key: link.signerKey, format: 'der', type: 'spki' });
    return verify('sha256', statement(scope, subject, link.mayEndorse), key, link.signature);
  } catch {
    return false;
  }
}
