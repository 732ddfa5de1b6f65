/**
 * Keeps the frontends' lists of allowed sources installed in the kernel. While that fails, the
 * kernel data paths of frontends with such a list refuse all clients.
 */
import type { Clock } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { enforcedSources } from '../allowed-sources.ts';
import type { AllowList, DesiredFrontend, ForwardPlan, SourceFilter } from '../ports.ts';
import { Reconciler } from '../reconciler.ts';

export interface AccessDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly sourceFilter?: SourceFilter;
  /** {@link Access.error} changed. */
  readonly onChange: () => void;
}

export class Access {
  readonly #filter: SourceFilter;
  readonly #reconciler: Reconciler<AllowList>;
  #lists: readonly AllowList[] = [];

  constructor({ sourceFilter = noFilter, ...deps }: AccessDeps) {
    this.#filter = sourceFilter;
    this.#reconciler = new Reconciler({
      ...deps,
      events: { failed: 'lb.not-filtered', again: 'lb.filtered' },
      declare: () => sourceFilter(this.#lists),
      // The filter is not removed when the agent stops. The relay keeps forwarding without an
      // agent, and must go on rejecting clients that are not allowed.
      clear: async () => undefined,
    });
  }

  /** Why the lists are not installed, or null. */
  get error(): string | null {
    return this.#reconciler.error;
  }

  want(frontends: readonly DesiredFrontend[]): void {
    this.#lists = frontends.flatMap((frontend) => {
      const { address, port, protocol } = frontend;
      const { allowedSources } = enforcedSources(frontend);
      return allowedSources === undefined ? [] : [{ address, port, protocol, allowedSources }];
    });
    this.#reconciler.want(this.#lists);
  }

  /** Installs the filter again, because another program may have removed it. */
  check(): void {
    if (this.#lists.length > 0) this.#reconciler.check();
  }

  /**
   * Installs the filter, and returns the plans that may be installed after it. If installing the
   * filter fails, each plan with `allowedSources` is changed to refuse all clients.
   */
  async guard(plans: readonly ForwardPlan[]): Promise<readonly ForwardPlan[]> {
    try {
      await this.#filter(this.#lists);
      return plans;
    } catch {
      // The error is not handled here. `check` makes the reconciler try again, and report a
      // failure.
      this.check();
      return plans.map((plan) => (plan.allowedSources === undefined ? plan : closed(plan)));
    }
  }

  stop(): Promise<void> {
    return this.#reconciler.stop();
  }
}

async function noFilter(lists: readonly AllowList[]): Promise<void> {
  if (lists.length > 0) throw new Error('this host has no source filter');
}

function closed({ relay, ...plan }: ForwardPlan): ForwardPlan {
  const members = relay?.members.map((member) => ({ ...member, fresh: false })) ?? [];
  return { ...plan, backends: [], ...(relay && { relay: { ...relay, members } }) };
}
