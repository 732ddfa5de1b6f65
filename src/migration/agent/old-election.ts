/**
 * While a migration from keepalived can be rolled back, keepalived (the *old tool*) still runs on
 * other hosts. The VIP's holder advertises the highest priority in keepalived's VRRP election, so
 * that those hosts remain backups and do not take the VIP. The holder only sends advertisements,
 * and reads none: the lease alone decides who holds the VIP.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { MigrationRecord } from '../record.ts';
import { type OpenElectionSocket, VrrpAdvertiser } from '../vrrp-advertiser.ts';

/**
 * How often to check whether this host has become the holder and must send advertisements. Once a
 * second is enough, because keepalived on the other hosts takes the VIP only after it has missed at
 * least three advertisements.
 */
export const POLL_EVERY_MS: Millis = 1_000;

export interface OldElectionDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly holding: () => boolean;
  /** This host's migration record, if any. */
  readonly read: () => MigrationRecord | null;
  readonly open: OpenElectionSocket;
}

export class OldElection {
  readonly #deps: OldElectionDeps;
  #speaker: VrrpAdvertiser | null = null;
  #timer: Timer | null = null;
  #reported: string | null = null;

  constructor(deps: OldElectionDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#timer = atBeat(this.#deps.clock, POLL_EVERY_MS, () => {
      this.check();
      this.start();
    });
  }

  /** Starts or stops advertising, as the current state requires. */
  check(): void {
    const { clock, log, holding, read, open } = this.#deps;
    try {
      const elections = holding() ? (read()?.elections ?? []) : [];
      if (elections.length === 0) {
        this.#end();
        return;
      }
      if (this.#speaker === null) {
        this.#speaker = new VrrpAdvertiser(clock, elections, open);
        this.#speaker.speak(null);
        log.info('migration.speaks', { elections: elections.length });
      }
      this.#report(this.#speaker.problem);
    } catch (error) {
      this.#end();
      this.#report(describeError(error));
    }
  }

  stop(): void {
    this.#timer?.cancel();
    this.#end();
  }

  #end(): void {
    this.#speaker?.close();
    this.#speaker = null;
  }

  #report(problem: string | null): void {
    if (problem !== null && problem !== this.#reported) {
      this.#deps.log.warn('migration.mute', { reason: problem });
    }
    this.#reported = problem;
  }
}
