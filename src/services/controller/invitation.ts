/**
 * Speakers that `holdfast kubernetes add-speakers` deploys join the cluster with a Secret, which
 * this file keeps up to date. The Secret has the cluster's ID, the voters' addresses, the CA hash
 * and a recent join token. A failed update is retried but not reported, because the old token stays
 * valid for months, and `status` warns before it expires.
 */
import { isDeepStrictEqual } from 'node:util';
import { Backoff } from '../../base/backoff.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { Api } from './client.ts';
import type { Change, ControllerConfig } from './protocol.ts';

export interface InvitationKeeperDeps {
  readonly clock: Clock;
  readonly config: () => Pick<ControllerConfig, 'invitation'>;
  readonly commit: (change: Change) => Promise<void>;
}

export class InvitationKeeper {
  readonly #deps: InvitationKeeperDeps;
  /**
   * The pause between retries grows to an hour, because a failure can be permanent. After `holdfast
   * kubernetes remove-speakers`, only a revoked token is left, and every attempt fails.
   */
  readonly #retry = new Backoff({ firstMs: 5_000, maxMs: 3_600_000 });
  #retryAt: Millis = 0;
  /** The contents that the last attempt tried to store, apart from the token. */
  #attempted: unknown = null;
  #isStored = false;

  constructor(deps: InvitationKeeperDeps) {
    this.#deps = deps;
  }

  /** Call every few seconds. Usually does nothing. */
  async check(api: Pick<Api, 'call'>): Promise<void> {
    const { clock, config, commit } = this.#deps;
    const { invitation } = config();
    if (invitation === undefined) return;
    const { nextToken: token, ...subject } = invitation;
    if (!isDeepStrictEqual(subject, this.#attempted)) {
      [this.#attempted, this.#isStored, this.#retryAt] = [subject, false, 0];
      this.#retry.reset();
    }
    const { namespace, name, facts, renewAtWallMs } = subject;
    const isDue = clock.wallNow() >= renewAtWallMs;
    if ((this.#isStored && !isDue) || clock.now() < this.#retryAt) return;
    try {
      // Write the new join token into the Secret before registering it with the cluster. In the
      // opposite order, each failed write would leave an unused token registered.
      const stringData = { ...facts, ...(isDue && { token }) };
      await api.call('PATCH', `/api/v1/namespaces/${namespace}/secrets/${name}`, { stringData });
      if (isDue) await commit({ type: 'speaker-token', token });
      this.#isStored = true;
    } catch {
      this.#retryAt = clock.now() + this.#retry.next();
    }
  }
}
