/**
 * Creates the cluster's CA, certificate requests, and node certificates signed by the CA. This is
 * the only file that imports the X.509 library. Loading that costs a process some 15 MB and 40 ms,
 * so import this file only when it is needed.
 */
import 'reflect-metadata';
import {
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  type KeyObject,
  randomBytes,
  type webcrypto,
  X509Certificate,
} from 'node:crypto';
import * as x509 from '@peculiar/x509';
import { defined } from '../base/assert.ts';
import type { Millis } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { caScope, endorse, endorsementOf, endorsementScheme } from './endorsement.ts';
import { isIdentifier, nodeUri, publicKeyHash } from './inspect.ts';
import { backdateMs, CA_LIFE_MS, NODE_LIFE_MS } from './validity.ts';

/**
 * The size limit for a certificate request. With the longest endorsement chain, a request is about
 * 6 KB.
 */
const MAX_REQUEST_CHARS = 8_192;
const serverAuth = '1.3.6.1.5.5.7.3.1';
const clientAuth = '1.3.6.1.5.5.7.3.2';

/** PEM texts. */
export interface KeyedCertificate {
  readonly certificate: string;
  readonly key: string;
}

/** A new private key (ECDSA P-256) as PKCS #8 PEM. */
export function createKey(): string {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
  return privateKey.export({ type: 'pkcs8', format: 'pem' }).toString();
}

/** A new cluster CA with its own key. It can sign node certificates, but no further CA. */
export async function createCa(options: {
  readonly clusterName: string;
  readonly wallNowMs: Millis;
  /** Issues the CA as an intermediate; the result is then a bundle of both certificates. */
  readonly parent?: KeyedCertificate | undefined;
  /** The CA that is being rotated out, which endorses the new one. */
  readonly predecessor?: KeyedCertificate | undefined;
}): Promise<KeyedCertificate> {
  const { parent, predecessor, wallNowMs } = options;
  const key = createKey();
  const keys = await keyPair(key);
  const keyHash = publicKeyHash(createPublicKey(key));
  // The parent's certificate is parsed and passed on as DER, so that a private key in the same PEM
  // file cannot end up in the bundle.
  const issuer = parent && new x509.X509Certificate(new X509Certificate(parent.certificate).raw);
  const signing = await signingKey(parent?.key ?? key);
  // The new CA's name includes the hash of its key. Without that, it would have the same name as
  // its parent if the parent is a former CA of the same cluster.
  const subject = commonName(`holdfast-ca ${keyHash.slice(0, 8)} ${options.clusterName}`);
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: serialNumber(),
    subject,
    issuer: issuer?.subjectName ?? subject,
    notBefore: new Date(wallNowMs - backdateMs),
    notAfter: new Date(Math.min(wallNowMs + CA_LIFE_MS, issuer?.notAfter.getTime() ?? Infinity)),
    publicKey: keys.publicKey,
    signingKey: signing.key,
    signingAlgorithm: signing.algorithm,
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(
        x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign,
        true,
      ),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
      ...(issuer === undefined ? [] : intermediateExtensions(issuer)),
      ...endorsementExtensions(predecessor && endorseSuccessor(predecessor, keyHash)),
    ],
  });
  return { certificate: pem(certificate) + (issuer === undefined ? '' : pem(issuer)), key };
}

/**
 * The extensions of a cluster CA that the operator's own CA has signed. They restrict it to names
 * under `holdfast`, so that its key, if stolen, cannot be used to impersonate the operator's
 * servers.
 */
function intermediateExtensions(issuer: x509.X509Certificate): x509.Extension[] {
  // NameConstraints (RFC 5280 4.2.1.10), for which the library has no class.
  const tag = { sequence: 0x30, permitted: 0xa0, excluded: 0xa1, dnsName: 0x82, ipAddress: 0x87 };
  const der = (type: number, ...content: number[]): number[] => [type, content.length, ...content];
  const subtree = (type: number, name: Buffer): number[] =>
    der(tag.sequence, ...der(type, ...name));
  const anyIpv4 = subtree(tag.ipAddress, Buffer.alloc(8));
  const anyIpv6 = subtree(tag.ipAddress, Buffer.alloc(32));
  const constraints = der(
    tag.sequence,
    ...der(tag.permitted, ...subtree(tag.dnsName, Buffer.from('holdfast'))),
    ...der(tag.excluded, ...anyIpv4, ...anyIpv6),
  );
  const keyId = issuer.getExtension(x509.SubjectKeyIdentifierExtension)?.keyId;
  return [
    new x509.Extension('2.5.29.30', true, Uint8Array.from(constraints)),
    ...(keyId === undefined ? [] : [new x509.AuthorityKeyIdentifierExtension(keyId)]),
  ];
}

function endorseSuccessor({ certificate, key }: KeyedCertificate, keyHash: string): string {
  const endorser = {
    id: caScope,
    key,
    endorsement: endorsementOf(new X509Certificate(certificate)),
  };
  return endorse(endorser, caScope, { id: caScope, publicKeyHash: keyHash }, true);
}

function endorsementExtensions(endorsement = ''): x509.Extension[] {
  if (endorsement === '') return [];
  return [new x509.AuthorityInfoAccessExtension({ caIssuers: endorsementScheme + endorsement })];
}

/**
 * The endorsement (see endorsement.ts) that a certificate request carries. It can be copied into
 * the certificate unchecked, because a member that later relies on the endorsement verifies the
 * signatures in it.
 */
function requestedEndorsement(request: x509.Pkcs10CertificateRequest): string | undefined {
  const access = request.extensions.find(
    (each) => each instanceof x509.AuthorityInfoAccessExtension,
  );
  const uri = access?.caIssuers[0]?.value;
  return uri?.startsWith(endorsementScheme) ? uri.slice(endorsementScheme.length) : undefined;
}

/** A certificate request (PKCS #10) that proves possession of `key` (PEM). */
export async function createRequest(options: {
  readonly key: string;
  readonly name: string;
  /** Carried over into the renewed certificate. */
  readonly endorsement?: string;
}): Promise<string> {
  const keys = await keyPair(options.key);
  const request = await x509.Pkcs10CertificateRequestGenerator.create({
    name: commonName(options.name),
    keys,
    signingAlgorithm: { name: 'ECDSA', hash: 'SHA-256' },
    extensions: endorsementExtensions(options.endorsement),
  });
  return pem(request);
}

export interface NodeCertificateRequest {
  /** PEM of the CA and its key. */
  readonly ca: KeyedCertificate;
  /** PEM certificate request. */
  readonly csr: string;
  readonly clusterId: string;
  readonly nodeId: string;
  readonly name: string;
  readonly wallNowMs: Millis;
  /** Default: the endorsement in the request. */
  readonly endorsement?: string | undefined;
}

/**
 * Signs a node certificate (PEM) that is valid for one year, or until the CA expires if that is
 * sooner. Only the public key and the endorsement are taken from the certificate request. All names
 * come from the signer, so a requester cannot choose its identity.
 *
 * @throws OperatingError `bad-request` for an unusable request.
 */
export async function issueNodeCertificate(request: NodeCertificateRequest): Promise<string> {
  const { clusterId, nodeId } = request;
  if (!isIdentifier(clusterId) || !isIdentifier(nodeId)) {
    throw badRequest('the cluster ID or node ID is invalid');
  }
  const csr = await readRequest(request.csr);
  const issuer = new x509.X509Certificate(request.ca.certificate);
  const notAfterMs = Math.min(request.wallNowMs + NODE_LIFE_MS, issuer.notAfter.getTime());
  const signing = await signingKey(request.ca.key);
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: serialNumber(),
    subject: commonName(request.name),
    issuer: issuer.subjectName,
    notBefore: new Date(request.wallNowMs - backdateMs),
    notAfter: new Date(notAfterMs),
    publicKey: csr.publicKey,
    signingKey: signing.key,
    signingAlgorithm: signing.algorithm,
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension([serverAuth, clientAuth]),
      new x509.SubjectAlternativeNameExtension([
        { type: 'dns', value: `${nodeId}.node.holdfast` },
        { type: 'url', value: nodeUri(clusterId, nodeId) },
      ]),
      await x509.SubjectKeyIdentifierExtension.create(csr.publicKey),
      await x509.AuthorityKeyIdentifierExtension.create(issuer.publicKey),
      ...endorsementExtensions(request.endorsement ?? requestedEndorsement(csr)),
    ],
  });
  return pem(certificate);
}

/**
 * Lower-case hex SHA-256 of the public key in a request (PEM), whose signature is checked.
 *
 * @throws OperatingError `bad-request`
 */
export async function requestKeyHash(csr: string): Promise<string> {
  const request = await readRequest(csr);
  return publicKeyHash(spkiKey(request));
}

async function readRequest(csr: string): Promise<x509.Pkcs10CertificateRequest> {
  if (csr.length > MAX_REQUEST_CHARS) throw badRequest('it is too long');
  let request: x509.Pkcs10CertificateRequest;
  try {
    request = new x509.Pkcs10CertificateRequest(csr);
    const key = spkiKey(request);
    if (key.asymmetricKeyDetails?.namedCurve !== 'prime256v1') {
      throw badRequest('its key is not ECDSA P-256');
    }
    if (!(await request.verify())) throw badRequest('its signature does not match its key');
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    throw badRequest('it is not a PKCS #10 request', error);
  }
  return request;
}

function spkiKey(request: x509.Pkcs10CertificateRequest): KeyObject {
  const der = Buffer.from(request.publicKey.rawData);
  return createPublicKey({ key: der, format: 'der', type: 'spki' });
}

function badRequest(why: string, cause?: unknown): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message: `the certificate request cannot be signed: ${why}`,
    cause,
  });
}

/** The pair behind a P-256 private key in PEM. */
async function keyPair(privatePem: string): Promise<webcrypto.CryptoKeyPair> {
  const algorithm = { name: 'ECDSA', namedCurve: 'P-256' };
  const privateKey = createPrivateKey(privatePem);
  return {
    privateKey: privateKey.toCryptoKey(algorithm, true, ['sign']),
    publicKey: createPublicKey(privateKey).toCryptoKey(algorithm, true, ['verify']),
  };
}

/** Imports a CA's private key for signing. The operator's own CA may have an EC or an RSA key. */
async function signingKey(privatePem: string): Promise<{
  readonly key: webcrypto.CryptoKey;
  readonly algorithm: { readonly name: string; readonly hash: string };
}> {
  const key = createPrivateKey(privatePem);
  const curve = key.asymmetricKeyDetails?.namedCurve;
  if (key.asymmetricKeyType === 'rsa') {
    const algorithm = { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256' };
    return { key: key.toCryptoKey(algorithm, false, ['sign']), algorithm };
  }
  // `loadCa` has refused all other kinds of keys.
  const named = defined(curves.get(curve ?? ''), "the curve of the CA's key");
  const imported = { name: 'ECDSA', namedCurve: named.webName };
  return {
    key: key.toCryptoKey(imported, false, ['sign']),
    algorithm: { name: 'ECDSA', hash: named.hash },
  };
}

const curves: ReadonlyMap<string, { readonly webName: string; readonly hash: string }> = new Map([
  ['prime256v1', { webName: 'P-256', hash: 'SHA-256' }],
  ['secp384r1', { webName: 'P-384', hash: 'SHA-384' }],
  ['secp521r1', { webName: 'P-521', hash: 'SHA-512' }],
]);

/** Built as a structure, so that special characters in the name are not interpreted. */
function commonName(name: string): x509.Name {
  return new x509.Name([{ CN: [{ utf8String: name.slice(0, 64) }] }]);
}

/** 16 random bytes, positive and without leading zero (RFC 5280 4.1.2.2). */
function serialNumber(): string {
  const bytes = randomBytes(16);
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes.toString('hex');
}

function pem(item: x509.X509Certificate | x509.Pkcs10CertificateRequest): string {
  return `${item.toString('pem')}\n`;
}
