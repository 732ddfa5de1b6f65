/**
 * Finds the API servers whose certificate clients would reject. The clients' CA and the name they
 * use are not known, so apart from expiry the servers are only compared with each other. Pure.
 */
import type { X509Certificate } from 'node:crypto';
import { shortTime } from '../../base/words.ts';

export interface ServerCertificate {
  /** RFC 3339. */
  readonly expires: string;
  readonly hasExpired: boolean;
  /** Identifies the CA's key. Empty if the probe has verified the certificate. */
  readonly authority: string;
  /** Which of the VIP's address and the VIP's DNS name the certificate is not valid for. */
  readonly lacks: readonly string[];
}

export interface CertificateProblem {
  readonly reason: string;
  /**
   * Whether this server's certificate is certainly at fault. False if it merely differs from those
   * of the other servers, which may be the wrong ones.
   */
  readonly isCertain: boolean;
  /**
   * Set if at least half of the servers lack the same name in their certificates. Clients then
   * probably connect by another name, so the missing one is unlikely to matter.
   */
  readonly isUsual?: boolean;
}

export interface Inspection {
  readonly vip: string;
  readonly dnsName?: string | undefined;
  readonly isVerified: boolean;
  readonly wallNowMs: number;
}

/** The DER of the extension 2.5.29.35 up to its keyIdentifier (RFC 5280, 4.2.1.1), in hex. */
const AUTHORITY_KEY_ID = /0603551d2304(?:81)?..30(?:81)?..80(..)/;
const MAX_AUTHORITY_CHARS = 256;

export function summarizeCertificate(
  certificate: X509Certificate,
  { vip, dnsName, isVerified, wallNowMs }: Inspection,
): ServerCertificate {
  const { validToDate } = certificate;
  return {
    expires: validToDate.toISOString(),
    hasExpired: validToDate.getTime() < wallNowMs,
    authority: isVerified ? '' : authorityOf(certificate).slice(0, MAX_AUTHORITY_CHARS),
    lacks: [
      ...(certificate.checkIP(vip) ? [] : [vip]),
      // Only the subject alternative names count. Go's clients, such as kubectl, ignore the common
      // name too.
      ...(!dnsName || certificate.checkHost(dnsName, { subject: 'never' }) ? [] : [dnsName]),
    ],
  };
}

/**
 * Identifies the CA that issued a certificate. Every CA that kubeadm creates has the same name, so
 * the issuer's name is used only if the certificate has no authority key identifier.
 */
function authorityOf({ raw, issuer }: X509Certificate): string {
  const hex = raw.toString('hex');
  const found = AUTHORITY_KEY_ID.exec(hex);
  if (found === null) return `issuer ${issuer}`;
  const start = found.index + found[0].length;
  return hex.slice(start, start + 2 * Number.parseInt(found[1] ?? '', 16));
}

interface Server {
  readonly certificate?: ServerCertificate | undefined;
  readonly acceptsTcp: boolean;
}

/**
 * Returns the problem with each server's certificate, or null, by comparing it with the
 * certificates of the majority. A server that is down counts toward the majority with the last
 * certificate that was seen, which may be outdated. So a certificate is only reported if it also
 * differs from that of a running server.
 */
export function certificateProblems(servers: readonly Server[]): (CertificateProblem | null)[] {
  const known = servers.flatMap(({ certificate }) => certificate ?? []);
  const running = servers.flatMap((it) => (it.acceptsTcp && it.certificate) || []);
  const hasMajority = ({ authority }: ServerCertificate): boolean =>
    2 * known.filter((it) => it.authority === authority).length > known.length;
  return servers.map(({ certificate: own, acceptsTcp }) => {
    if (own === undefined || !acceptsTcp) return null;
    if (own.hasExpired) {
      return { reason: `its certificate expired at ${shortTime(own.expires)}`, isCertain: true };
    }
    const foreign = running.filter(({ authority }) => authority !== own.authority);
    if (foreign.some(hasMajority)) {
      return { reason: 'its certificate is from another CA than most', isCertain: true };
    }
    const peers = running.filter(({ authority }) => authority === own.authority);
    const family = known.filter(({ authority }) => authority === own.authority);
    const names = own.lacks.filter((it) => peers.some(({ lacks }) => !lacks.includes(it)));
    const name = names.find(
      (it) => 2 * family.filter(({ lacks }) => !lacks.includes(it)).length > family.length,
    );
    if (name !== undefined)
      return { reason: `its certificate lacks ${name}, unlike most others`, isCertain: true };
    if (foreign.length > 0 && !hasMajority(own)) {
      const reason = "its certificate is from another CA than another server's";
      return { reason, isCertain: false };
    }
    if (names.length === 0) return null;
    // Many servers lack this name, and that can be normal. For example, k0s adds the VIP only to
    // the certificate of the host that holds the VIP.
    const reason = `its certificate lacks ${names[0]}, unlike another server's`;
    return { reason, isCertain: false, isUsual: true };
  });
}
