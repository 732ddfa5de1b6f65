/** Findings about certificates and tokens that expire, early enough to replace them. Pure. */
import type { Detection } from '../findings/finding.ts';
import { isoTime } from '../spec/duration.ts';
import { isInvitation } from '../state/invitation.ts';
import type { ClusterState } from '../state/state.ts';
import { tokenUse } from '../state/tokens.ts';

const DAY_MS = 86_400_000;
/**
 * How early to warn about the CA and the workers' tokens, whose replacement takes work on every
 * host.
 */
export const YEAR_AHEAD_MS = 365 * DAY_MS;
/**
 * How early to warn about members' certificates and the speakers' token, which last a year. A
 * certificate is normally renewed after eight months, so if only a month is left, its renewal has
 * failed.
 */
const MONTH_AHEAD_MS = 30 * DAY_MS;
const MAX_TOKENS = 3;

/**
 * Warns of the certificates and tokens that expire soon.
 *
 * @param caEndsWallMs when the cluster's CA expires. No certificate can outlast the CA, so renewing
 *   a certificate that ends with the CA would gain nothing, and it gets no warning of its own.
 */
export function expiryAdvice(
  { members, tokens }: ClusterState,
  wallNowMs: number,
  caEndsWallMs = Number.POSITIVE_INFINITY,
): Detection[] {
  const expiring = (
    code: Detection['code'],
    subject: string,
    what: string,
    endsWallMs: number,
    aheadMs: number,
  ): Detection[] => {
    if (!(endsWallMs - wallNowMs <= aheadMs)) return [];
    const verb = endsWallMs <= wallNowMs ? 'expired' : 'expires';
    return [{ code, subject, message: `${what} ${verb} at ${isoTime(endsWallMs)}` }];
  };
  const ofMembers = members.flatMap(({ name, certExpires }) => {
    const ends = Date.parse(certExpires);
    if (ends >= caEndsWallMs) return [];
    return expiring(
      'certificate-expiring',
      name,
      `the certificate of ${name}`,
      ends,
      MONTH_AHEAD_MS,
    );
  });
  const invitation = tokens.findLast(isInvitation);
  const ofTokens = tokens.flatMap(({ id, revoked, expiresWallMs: ends }) => {
    if (revoked) return [];
    if (tokenUse(id) === 'local')
      return expiring('worker-token-expiring', id, `the workers' token ${id}`, ends, YEAR_AHEAD_MS);
    if (id !== invitation?.id) return [];
    const what = 'the token with which new workers join as speakers';
    return expiring('speaker-token-expiring', id, what, ends, MONTH_AHEAD_MS);
  });
  return [
    ...expiring('ca-expiring', '', "the cluster's CA", caEndsWallMs, YEAR_AHEAD_MS),
    ...ofMembers,
    ...ofTokens.slice(0, MAX_TOKENS),
  ];
}
