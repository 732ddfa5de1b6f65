/** Certificate lifetimes, and whether the wall clock can be trusted to date a certificate. */
import type { X509Certificate } from 'node:crypto';
import type { Millis } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { type NodeCertificate, timeValidity } from './inspect.ts';

const DAY_MS = 24 * 3_600_000;
export const CA_LIFE_MS: Millis = 3_650 * DAY_MS;
export const NODE_LIFE_MS: Millis = 365 * DAY_MS;
/** Certificates start in the past, to tolerate clock skew between hosts. */
export const backdateMs: Millis = DAY_MS;

/**
 * Whether this host's clock appears to be right. The question arises when this host's certificate
 * is dated in the future: either this host's clock is behind, or the signer's clock was ahead. This
 * host's clock counts as right if, by that clock, most other members' certificates are valid now.
 */
export function peersConfirmClock(peerExpiries: readonly Millis[], wallNowMs: Millis): boolean {
  const valid = peerExpiries.filter((notAfterMs) => {
    const notBeforeMs = notAfterMs - NODE_LIFE_MS - backdateMs;
    return timeValidity({ notBeforeMs, notAfterMs }, wallNowMs) === 'valid';
  });
  return valid.length > peerExpiries.length / 2;
}

export function clockBehind({ name, notBeforeMs }: NodeCertificate): OperatingError {
  const start = new Date(notBeforeMs).toISOString();
  return new OperatingError({
    code: 'clock-behind',
    message: `the clock of ${name} is earlier than the start of its certificate (${start})`,
    hint: `set the clock of ${name}; if it is correct, run \`holdfast cert renew\` there`,
  });
}

/** @throws OperatingError `ca-expired` if the signing certificate of the bundle is not valid now */
export function checkCaTime([signing]: readonly X509Certificate[], wallNowMs: Millis): void {
  if (signing === undefined) return;
  const { validFromDate: from, validToDate: to } = signing;
  const time = timeValidity({ notBeforeMs: from.getTime(), notAfterMs: to.getTime() }, wallNowMs);
  if (time === 'valid') return;
  throw new OperatingError({
    code: 'ca-expired',
    message:
      `the CA certificate is ${time.replaceAll('-', ' ')}: ` +
      `it is valid from ${from.toISOString()} to ${to.toISOString()}`,
    hint: "check this host's clock, or use another CA (`holdfast cert rotate-ca --force`)",
  });
}
