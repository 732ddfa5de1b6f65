/**
 * Watches Cilium's configuration and its agents' pods. On a Service's address, Cilium can drop the
 * packets to every port that no Service declares. That harms only a Service whose pods connect out
 * from its VIP (egress), and a control-plane VIP that Services share. So the watches start only
 * when one of those features is used, or for `doctor` when a Node shows that Cilium has run on it.
 *
 * A failure here does not end the controller's session with the API server, because it can be
 * permanent: a ServiceAccount from an older `holdfast kubernetes connect` lacks the permission to
 * read these objects.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import {
  type CiliumAgent,
  type CiliumConfig,
  type CiliumView,
  ciliumConfigName,
  summarizeCiliumAgent,
  summarizeCiliumConfig,
} from './cilium.ts';
import type { Api } from './client.ts';
import { type Mirror, mirror } from './reflector.ts';

const RETRY_MS: Millis = 10_000;

export const ciliumConfigs = {
  path: '/api/v1/configmaps',
  query: { fieldSelector: `metadata.name=${ciliumConfigName}` },
  summarize: summarizeCiliumConfig,
} as const;

const ciliumAgents = {
  path: '/api/v1/pods',
  query: { labelSelector: 'k8s-app=cilium' },
  summarize: summarizeCiliumAgent,
} as const;

export interface CiliumWatchDeps {
  readonly clock: Clock;
  readonly api: Api;
  readonly isOpen: () => boolean;
  readonly onChange: () => void;
}

export class CiliumWatch {
  readonly #deps: CiliumWatchDeps;
  #configs: Mirror<CiliumConfig> | null = null;
  #agents: Mirror<CiliumAgent> | null = null;
  #started: Promise<unknown> | null = null;

  constructor(deps: CiliumWatchDeps) {
    this.#deps = deps;
  }

  /**
   * Resolves after the first attempt to list. The watches last as long as the controller's session
   * with this API server.
   */
  async start(): Promise<void> {
    const { api } = this.#deps;
    this.#started ??= Promise.all([
      this.#keep(async () => (this.#configs = await mirror(api, ciliumConfigs))),
      this.#keep(async () => (this.#agents = await mirror(api, ciliumAgents))),
    ]);
    await this.#started;
  }

  /**
   * Returns undefined before the watches are started, and null until their objects have been read.
   * After a watch has failed, it goes on returning what that watch last saw.
   */
  view(): CiliumView | null | undefined {
    if (this.#started === null) return undefined;
    if (this.#configs === null || this.#agents === null) return null;
    return { configs: [...this.#configs.items.values()], agents: [...this.#agents.items.values()] };
  }

  #keep(list: () => Promise<Mirror<unknown>>): Promise<void> {
    const { clock, isOpen, onChange } = this.#deps;
    const attempted = Promise.withResolvers<void>();
    const run = async (): Promise<void> => {
      do {
        const listed = await list().catch(() => null);
        attempted.resolve();
        if (listed !== null) onChange();
        await listed?.follow(clock, onChange).catch(() => undefined);
        await sleep(clock, RETRY_MS);
      } while (isOpen());
    };
    void run();
    return attempted.promise;
  }
}
