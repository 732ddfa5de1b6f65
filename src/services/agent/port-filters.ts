/**
 * Finds out, on the leader, whether any member drops the ports that no Service lists.
 *
 * An address admits a limited number of ports, so the last ports of a larger Service are closed.
 * They are open if all members have `filterServicePorts: false`. Only each member knows its own
 * setting, so the leader asks for their status, and does so only while such a Service exists.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';

const RECHECK_MS: Millis = 10_000;

export interface PortFiltersDeps {
  readonly clock: Clock;
  readonly node: Pick<ClusterNode, 'view'>;
  readonly operationsOf: (id: string) => Pick<Operations, 'status'>;
}

export class PortFilters {
  readonly #deps: PortFiltersDeps;
  #isAnyOn = false;
  /** When to ask the members again. Infinite while they are being asked. */
  #dueAt: Millis = 0;

  constructor(deps: PortFiltersDeps) {
    this.#deps = deps;
  }

  /** The result of the last round of questions; false before the first. Starts one if it is due. */
  isAnyOn(): boolean {
    const { clock } = this.#deps;
    if (clock.now() >= this.#dueAt) {
      this.#dueAt = Number.POSITIVE_INFINITY;
      void this.#ask().then((isAnyOn) => {
        this.#isAnyOn = isAnyOn;
        this.#dueAt = clock.now() + RECHECK_MS;
      });
    }
    return this.#isAnyOn;
  }

  /** A member that does not answer is left out, because it will lose its VIPs. */
  async #ask(): Promise<boolean> {
    const { node, operationsOf } = this.#deps;
    const { members, services } = node.view().state;
    const nodeIds = services?.nodeIds ?? [];
    for (const { id, joinsAs } of members) {
      if (joinsAs === 'witness' || (nodeIds.length > 0 && !nodeIds.includes(id))) continue;
      const status = await operationsOf(id)
        .status({ linearizable: false, brief: true })
        .catch(() => null);
      if (status !== null && status.services?.admitsAllPorts !== true) return true;
    }
    return false;
  }
}
