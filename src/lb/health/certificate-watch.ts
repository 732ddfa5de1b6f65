/** Remembers the certificates of a frontend's API servers, and when to read each one again. */
import type { X509Certificate } from 'node:crypto';
import type { Clock, Millis } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import type { HealthCheck } from '../ports.ts';
import { type ServerCertificate, summarizeCertificate } from './certificates.ts';

/** How often a certificate is read again. An API server can change it without a restart. */
const REREAD_MS: Millis = 8_000;

export class CertificateWatch {
  readonly #check: HealthCheck;
  readonly #clock: Clock;
  /** By the server's endpoint. */
  readonly #seen = new Map<string, { readonly at: Millis; readonly summary: ServerCertificate }>();

  constructor(check: HealthCheck, clock: Clock) {
    this.#check = check;
    this.#clock = clock;
  }

  /** @param hasFailed the last probe failed, so the server may have restarted */
  isDue(server: string, hasFailed: boolean): boolean {
    if (this.#check.apiVip === undefined) return false;
    const seen = this.#seen.get(server);
    return hasFailed || seen === undefined || this.#clock.now() >= seen.at + REREAD_MS;
  }

  note(server: string, certificate: X509Certificate | undefined): void {
    const { apiVip: vip, apiDnsName: dnsName, caFile, systemTrust } = this.#check;
    if (vip === undefined || certificate === undefined) return;
    const isVerified = caFile !== null || systemTrust;
    const wallNowMs = this.#clock.wallNow();
    let summary: ServerCertificate;
    try {
      summary = summarizeCertificate(certificate, { vip, dnsName, isVerified, wallNowMs });
    } catch {
      // The certificate has a date that cannot be parsed. It is ignored, and the server is judged
      // by its responses alone.
      return;
    }
    const before = this.of(server);
    if (before !== undefined && sameData(before, summary)) summary = before;
    this.#seen.set(server, { at: this.#clock.now(), summary });
  }

  of(server: string): ServerCertificate | undefined {
    return this.#seen.get(server)?.summary;
  }
}
