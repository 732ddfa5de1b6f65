/**
 * Watches the labels of namespaces, once a pool selects namespaces by label. This watch can fail
 * for good, because a ServiceAccount from an older `holdfast kubernetes connect` lacks the
 * permission to list namespaces. The pools without such a selector must still work, so a failure
 * here does not end the controller's session with the API server.
 */
import type { V1Namespace } from '@kubernetes/client-node';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type Api, ApiError } from './client.ts';
import type { NamespaceLabels } from './pool-choice.ts';
import type { ControllerConfig } from './protocol.ts';
import { type Mirror, mirror } from './reflector.ts';

const RETRY_MS: Millis = 2_000;

type Entry = readonly [name: string, labels: Readonly<Record<string, string>>];

export interface NamespacesDeps {
  readonly clock: Clock;
  readonly config: () => Pick<ControllerConfig, 'pools'>;
  readonly api: Api;
  readonly isOpen: () => boolean;
  readonly onChange: () => void;
}

export class Namespaces {
  readonly #deps: NamespacesDeps;
  #mirror: Mirror<Entry> | null = null;
  #isRunning = false;
  #error: string | null = null;

  constructor(deps: NamespacesDeps) {
    this.#deps = deps;
  }

  get error(): string | null {
    return this.#isNeeded() ? this.#error : null;
  }

  /** Starts the watch if it is needed, and waits for the first attempt to list. */
  async prepare(): Promise<void> {
    if (this.#isRunning || !this.#isNeeded()) return;
    await new Promise<void>((resolve) => void this.#run(resolve));
  }

  /** Empty while the watch is down, because the labels that it last saw may have changed. */
  labels(): NamespaceLabels {
    return new Map(this.#mirror?.items.values());
  }

  #isNeeded(): boolean {
    return this.#deps.config().pools.some(({ namespaceSelectors }) => namespaceSelectors);
  }

  async #run(onAttempt: () => void): Promise<void> {
    const { clock, api, isOpen, onChange } = this.#deps;
    this.#isRunning = true;
    do {
      try {
        this.#mirror = await mirror(api, { path: '/api/v1/namespaces', summarize });
        this.#error = null;
        onAttempt();
        onChange();
        await this.#mirror.follow(clock, onChange);
      } catch (error) {
        this.#mirror = null;
        this.#error = explain(error);
        onAttempt();
      }
      await sleep(clock, RETRY_MS);
    } while (isOpen() && this.#isNeeded());
    this.#isRunning = false;
  }
}

function summarize({ metadata }: V1Namespace): Entry {
  return [metadata?.name ?? '', metadata?.labels ?? {}];
}

function explain(error: unknown): string {
  if (error instanceof ApiError && error.status === 403) {
    return (
      'namespaceSelectors need the permission to list and watch namespaces; ' +
      'run `holdfast kubernetes set` to grant it, or upgrade the chart'
    );
  }
  return `cannot watch namespaces: ${describeError(error)}`;
}
