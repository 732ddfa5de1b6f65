/**
 * Renews the node certificate, for the same key, at two thirds of its lifetime or when the CA
 * changes. Whether a renewal is due is checked at startup and then hourly. After a failure, or
 * while the clock seems wrong, it is checked every minute.
 */
import { X509Certificate } from 'node:crypto';
import { defined } from '../base/assert.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { Ca } from './ca.ts';
import { endorsementOf } from './endorsement.ts';
import { finishCaSwitch, type NodeKeys, switchCa, writePki } from './files.ts';
import { inspectNodeCertificate, isSignedBy, type NodeCertificate, renewalDue } from './inspect.ts';
import { type Issuer, inlineIssuer } from './issuer.ts';

const CHECK_EVERY_MS: Millis = 3_600_000;
const RETRY_MS: Millis = 60_000;

export interface RenewalDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** `pki/` of the data directory. */
  readonly folder: string;
  readonly keys: NodeKeys;
  readonly name: string;
  readonly issuer?: Issuer;
  /**
   * Returns the CA that is stored on disk. A renewed certificate is refused if a different CA has
   * signed it, because the agent's next start would reject that certificate.
   */
  readonly ca?: () => Ca;
  /** Whether the wall clock is right even though the certificate is dated in the future. */
  readonly isClockConfirmed?: () => boolean;
  /** Signs a PEM request for this node. */
  readonly sign: (csr: string, newCa?: Ca) => Promise<string>;
  /** Called once the new certificate is on disk. */
  readonly onRenewed: (keys: NodeKeys, newCa?: Ca) => void;
}

export class Renewal {
  readonly #deps: RenewalDeps;
  #certificate: NodeCertificate;
  #timer: Timer | null = null;
  #stopped = false;

  constructor(deps: RenewalDeps) {
    this.#deps = deps;
    this.#certificate = parse(deps.keys.certificate);
  }

  start(): void {
    void this.#check();
  }

  stop(): void {
    this.#stopped = true;
    this.#timer?.cancel();
  }

  /** The certificate in use. */
  get certificate(): NodeCertificate {
    return this.#certificate;
  }

  /**
   * Renews the certificate now. On failure, it keeps the old certificate, and rejects with the
   * signer's error or `bad-answer`.
   *
   * @param newCa in a CA rotation, the CA that signs the new certificate and is installed with it
   */
  async renew(newCa?: Ca): Promise<NodeCertificate> {
    const { folder, name, keys, sign, onRenewed, log, issuer = inlineIssuer } = this.#deps;
    const { key } = keys;
    const endorsement = endorsementOf(new X509Certificate(keys.certificate));
    const certificate = await sign(
      await issuer('createRequest', { key, name, endorsement }),
      newCa,
    );
    const renewed = this.#validate(certificate, newCa ?? this.#deps.ca?.());
    if (newCa === undefined) writePki(folder, { certificate });
    else switchCa(folder, newCa, certificate);
    this.#certificate = renewed;
    onRenewed({ certificate, key }, newCa);
    log.info('certificate.renewed', { expires: new Date(renewed.notAfterMs).toISOString() });
    return renewed;
  }

  #validate(pem: string, ca: Ca | undefined): NodeCertificate {
    const [issuer] = ca?.authorities ?? [];
    if (issuer !== undefined && !isSignedBy(new X509Certificate(pem), issuer)) {
      throw unusable('is signed by another CA', 'check `holdfast cert rotate-ca --status`');
    }
    const renewed = parse(pem);
    if (renewed.notAfterMs < this.#deps.clock.wallNow()) {
      throw unusable('has already expired', 'check the clocks of this host and of the leader');
    }
    return renewed;
  }

  async #check(): Promise<void> {
    const { clock, log, folder, isClockConfirmed } = this.#deps;
    const { certificate } = this;
    // If the certificate is not valid yet, this host's clock is probably in the past, as on a host
    // without a hardware clock. A renewal dated by that clock would replace a good certificate with
    // an expired one. So such a certificate is renewed only if the clock is confirmed to be right.
    const isEarly = clock.wallNow() < certificate.notBeforeMs;
    let delayMs = isEarly ? RETRY_MS : CHECK_EVERY_MS;
    try {
      finishCaSwitch(folder);
      const isDue = isEarly ? isClockConfirmed?.() : renewalDue(certificate, clock.wallNow());
      if (isDue) await this.renew();
    } catch (error) {
      const expires = new Date(certificate.notAfterMs).toISOString();
      log.warn('certificate.renewal-failed', { expires, why: describeError(error) });
      delayMs = RETRY_MS;
    }
    if (!this.#stopped) this.#timer = clock.after(delayMs, () => void this.#check());
  }
}

function unusable(why: string, hint: string): OperatingError {
  return new OperatingError({ code: 'bad-answer', message: `the new certificate ${why}`, hint });
}

function parse(certificate: string): NodeCertificate {
  return defined(inspectNodeCertificate(new X509Certificate(certificate)), 'a node certificate');
}
