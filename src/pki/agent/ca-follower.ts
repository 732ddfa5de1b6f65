/**
 * After a CA rotation, switches this member to the new CA, which the replicated state names, and
 * confirms the switch to the leader. Members can switch in any order and at any time. They do not
 * need a common CA to recognize each other, because the replicated state records each member's
 * public key (its pinned key).
 */
import type { Alarm } from '../../base/alarm.ts';
import { Backoff } from '../../base/backoff.ts';
import type { Clock, Timer } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { memberById } from '../../cluster/state/state.ts';
import { type Ca, loadCa } from '../ca.ts';
import { readStagedCaKey } from '../files.ts';

export interface CaFollowerOptions {
  readonly clock: Clock;
  readonly log: Logger;
  readonly folder: string;
  readonly node: Pick<ClusterNode, 'view' | 'onView'>;
  readonly leader: () => Operations;
  readonly operationsOf: (id: string) => Operations;
  /** The CA in use. */
  readonly ca: () => Ca;
  readonly switchTo: (ca: Ca) => Promise<unknown>;
}

type WantedCa = Pick<Ca, 'certificate' | 'hash'>;

export class CaFollower {
  readonly #options: CaFollowerOptions;
  /** The timer of the next attempt. It stays set until that attempt has ended. */
  #timer: Timer | null = null;
  readonly #retry = new Backoff({ firstMs: 200, maxMs: 10_000 });
  #failure: string | null = null;
  #unsubscribe: (() => void) | null = null;

  constructor(options: CaFollowerOptions) {
    this.#options = options;
  }

  start(): void {
    this.#unsubscribe = this.#options.node.onView(() => this.#schedule());
    this.#schedule();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
    this.#timer?.cancel();
  }

  alarms(): readonly Alarm<'ca-not-installed'>[] {
    if (this.#failure === null) return [];
    return [
      { code: 'ca-not-installed', message: `cannot install the cluster CA: ${this.#failure}` },
    ];
  }

  #schedule(): void {
    if (this.#timer !== null || this.#unsubscribe === null) return;
    if (this.#failure === null && this.#nextStep() === null) return;
    this.#timer = this.#options.clock.after(this.#retry.delayMs, () => void this.#run());
  }

  async #run(): Promise<void> {
    try {
      await this.#nextStep()?.();
      this.#retry.reset();
      this.#failure = null;
    } catch (error) {
      this.#retry.next();
      const why = describeError(error);
      // The first attempts often fail only because the other members have not switched yet. A
      // failure is therefore reported only once the delay between retries is at its maximum.
      if (this.#retry.isAtMax && why !== this.#failure) {
        this.#failure = why;
        this.#options.log.warn('certificate.ca-install-failed', { why });
      }
    }
    this.#timer = null;
    this.#schedule();
  }

  #nextStep(): (() => Promise<void>) | null {
    const { node, ca, leader } = this.#options;
    const { state, selfId } = node.view();
    const self = memberById(state, selfId);
    if (self === undefined) return null;
    const wanted: WantedCa = state.ca ?? ca();
    const needsKey = self.joinsAs === 'voter';
    if (wanted.hash !== ca().hash || (needsKey && ca().key === null)) {
      return () => this.#install(wanted, needsKey);
    }
    if (state.ca === undefined || state.ca.confirmedIds.includes(selfId)) return null;
    return () => leader().confirmCa({ nodeId: selfId, hash: wanted.hash });
  }

  async #install({ certificate, hash }: WantedCa, needsKey: boolean): Promise<void> {
    const { folder, switchTo, log } = this.#options;
    const key = needsKey ? (readStagedCaKey(folder, hash) ?? (await this.#fetchKey(hash))) : null;
    const ca = loadCa({ certificate, key, wallNowMs: null });
    if (ca.hash !== hash) throw new Error('the CA certificate does not match its hash');
    await switchTo(ca);
    log.info('certificate.ca-installed', { caHash: hash });
  }

  async #fetchKey(hash: string): Promise<string> {
    const { node, operationsOf } = this.#options;
    const { state, selfId } = node.view();
    const replies = state.members
      .filter(({ id, joinsAs }) => id !== selfId && joinsAs === 'voter')
      .map(({ id }) => operationsOf(id).fetchCaKey({ nodeId: selfId, hash }));
    try {
      return (await Promise.any(replies)).key;
    } catch (cause) {
      throw new OperatingError({
        code: 'ca-key-missing',
        message: 'no reachable voter provided the CA key',
        hint: 'start the other voters; if the key is lost, run `holdfast cert rotate-ca --force`',
        cause,
      });
    }
  }
}
