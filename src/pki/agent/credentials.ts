/** This member's CA and certificate while the agent runs: signing, renewal and CA rotation. */

import { X509Certificate } from 'node:crypto';
import type { Alarm } from '../../base/alarm.ts';
import type { Clock } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { CertificateSigner } from '../../cluster/ports.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { type Ca, certificateSigner } from '../ca.ts';
import { endorsementOf } from '../endorsement.ts';
import type { NodeKeys, Pki } from '../files.ts';
import { IssuerThread } from '../issuer.ts';
import { Renewal } from '../renewal.ts';
import { checkCaTime, clockBehind, peersConfirmClock } from '../validity.ts';
import { CaFollower } from './ca-follower.ts';

export interface CredentialsOptions {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'node' | 'cluster' | 'advertise'>;
  /** `pki/` of the data directory. */
  readonly folder: string;
  readonly pki: Pki;
  readonly node: Pick<ClusterNode, 'view' | 'onView'>;
  readonly leader: () => Operations;
  readonly operationsOf: (id: string) => Operations;
  /** Called with the new TLS material once it is on disk. */
  readonly onChange: (material: NodeKeys & { readonly caCertificate: string }) => void;
}

export class Credentials {
  readonly renewal: Renewal;
  /** Signs for other hosts, always with the current CA. */
  readonly signer: CertificateSigner;
  readonly #options: CredentialsOptions;
  readonly #follower: CaFollower;
  readonly #issuer: IssuerThread;
  #ca: Ca;

  constructor(options: CredentialsOptions) {
    const { clock, log, folder, config, pki } = options;
    this.#options = options;
    this.#ca = pki.ca;
    const ca = (): Ca => this.#ca;
    this.#issuer = new IssuerThread(clock);
    const member = {
      checkClock: () => this.#checkClock(),
      endorser: {
        id: config.node.id,
        key: pki.key,
        endorsement: endorsementOf(new X509Certificate(pki.certificate)),
      },
    };
    this.signer = certificateSigner(ca, clock, member, this.#issuer.call);
    this.renewal = new Renewal({
      issuer: this.#issuer.call,
      clock,
      log,
      folder,
      ca,
      keys: pki,
      name: config.node.name,
      isClockConfirmed: () => this.#isClockConfirmed(),
      sign: (csr, newCa) => this.#signOwn(csr, newCa ?? this.#ca),
      onRenewed: (keys, newCa) => {
        this.#ca = newCa ?? this.#ca;
        options.onChange({ ...keys, caCertificate: this.#ca.certificate });
      },
    });
    this.#follower = new CaFollower({
      ...options,
      ca,
      switchTo: (newCa) => this.renewal.renew(newCa),
    });
  }

  start(): void {
    this.renewal.start();
    this.#follower.start();
  }

  stop(): void {
    this.renewal.stop();
    this.#follower.stop();
    this.#issuer.stop();
  }

  /** When the signing certificate of the CA expires, in wall-clock ms. */
  caEnds(): number | undefined {
    return this.#ca.authorities[0]?.validToDate.getTime();
  }

  /** Warnings for `status`. */
  alarms(): readonly Alarm<'clock-behind' | 'ca-not-installed'>[] {
    const { certificate } = this.renewal;
    const isBehind = this.#options.clock.wallNow() < certificate.notBeforeMs;
    const alarms = this.#follower.alarms();
    if (!isBehind) return alarms;
    return [{ code: 'clock-behind', message: clockBehind(certificate).message }, ...alarms];
  }

  async #signOwn(csr: string, ca: Ca): Promise<string> {
    const { config, clock, leader } = this.#options;
    const { id: nodeId, name } = config.node;
    if (ca.key === null) return (await leader().signCertificate({ nodeId, csr })).certificate;
    checkCaTime(ca.authorities, clock.wallNow());
    const request = { csr, nodeId, name, clusterId: config.cluster.id };
    return certificateSigner(ca, clock, undefined, this.#issuer.call).sign(request);
  }

  #checkClock(): void {
    const wallNowMs = this.#options.clock.wallNow();
    const { certificate } = this.renewal;
    if (wallNowMs < certificate.notBeforeMs) throw clockBehind(certificate);
    checkCaTime(this.#ca.authorities, wallNowMs);
  }

  #isClockConfirmed(): boolean {
    const { state, selfId } = this.#options.node.view();
    const peers = withoutSpeakers(state.members).filter(({ id }) => id !== selfId);
    const expiries = peers.map(({ certExpires }) => Date.parse(certExpires));
    return peersConfirmClock(expiries, this.#options.clock.wallNow());
  }
}
