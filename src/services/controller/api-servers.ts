/** Chooses the API server for the controller's next session. */

import { Backoff } from '../../base/backoff.ts';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { hostPort } from '../../base/ip.ts';
import { apiServerName } from './account.ts';
import type { Api, Target } from './client.ts';
import type { ControllerConfig } from './protocol.ts';

const FIRST_CHECK_MS: Millis = 5_000;
const MAX_CHECK_MS: Millis = 300_000;
const MAX_SWITCHES = 3;
/** A read that needs etcd, so it fails if the API server hangs or has lost etcd. */
export const healthPath = '/api/v1/services?limit=1';

export interface ApiServersDeps {
  readonly clock: Clock;
  readonly config: () => ControllerConfig;
  readonly connect: (target: Target) => Api & { close(): void };
}

/**
 * The connection's own URL usually leads to a load balancer: the VIP, or in a pod the `kubernetes`
 * Service. Through it, a session's watches and its health check can reach different API servers,
 * and the check then does not notice that a watch's server hangs. So that URL is used only until
 * one of the servers answers at its own address.
 */
export class ApiServers {
  readonly #deps: ApiServersDeps;
  /**
   * The time between the checks of {@link untilDirect}. It keeps growing if a direct session fails
   * soon after the switch, because a server may pass the check and still fail each session, and
   * every new session lists all objects.
   */
  readonly #backoff = new Backoff({ firstMs: FIRST_CHECK_MS, maxMs: MAX_CHECK_MS });
  /** The URL of the server that has just passed the check, until `targets` has put it first. */
  #answered: string | null = null;
  #switchedAt: Millis = Number.NEGATIVE_INFINITY;
  /** How many switches in a row have soon led back to the connection's own URL. */
  #switches = 0;

  constructor(deps: ApiServersDeps) {
    this.#deps = deps;
  }

  /** The API servers to try, in order. The connection's own URL comes last. */
  targets(): Target[] {
    const isFirst = ({ server }: Target): number => Number(server === this.#answered);
    const direct = this.#direct().sort((a, b) => isFirst(b) - isFirst(a));
    this.#answered = null;
    return [...direct, this.#deps.config().connection];
  }

  /**
   * For a session at the connection's own URL: resolves once another session should replace it, or
   * once it has ended. The servers' own addresses may be unreachable from this host, so the session
   * goes on until one of them has answered.
   *
   * No Service gets an address during a failed switch, which may take several timeouts. So after a
   * few of those, this never resolves, and the session stays.
   */
  async untilDirect(isOpen: () => boolean): Promise<void> {
    const { clock, config } = this.#deps;
    if (clock.now() - this.#switchedAt > MAX_CHECK_MS) {
      this.#backoff.reset();
      this.#switches = 0;
    }
    if (this.#switches >= MAX_SWITCHES) return Promise.withResolvers<void>().promise;
    while (isOpen()) {
      await sleep(clock, this.#backoff.next());
      const direct = this.#direct();
      if (direct.some(({ server }) => server === config().connection.server)) continue;
      for (const target of direct) {
        const hasAnswered = isOpen() && (await this.#answers(target));
        if (!hasAnswered || !isOpen()) continue;
        this.#answered = target.server;
        this.#switchedAt = clock.now();
        this.#switches++;
        return;
      }
    }
  }

  async #answers(target: Target): Promise<boolean> {
    const api = this.#deps.connect(target);
    try {
      await api.call('GET', healthPath);
      return true;
    } catch {
      return false;
    } finally {
      api.close();
    }
  }

  #direct(): Target[] {
    const { servers, connection } = this.#deps.config();
    const urls = servers.map(({ address, port }) => `https://${hostPort(address, port)}`);
    const { caCertificate } = connection;
    return [...new Set(urls)].map((server) => ({
      server,
      serverName: apiServerName,
      caCertificate,
    }));
  }
}
