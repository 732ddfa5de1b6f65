/**
 * Reports this node's version, address, certificate and MACs to the leader, and retries until this
 * member's record in the replicated state has the same values.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterNode } from '../node/node.ts';
import type { Operations, SelfReport } from '../operations.ts';
import { memberById } from '../state/state.ts';

const RETRY_MS: Millis = 1_000;
/** How long after a change of the node's view the record is checked again. */
const SOON_MS: Millis = 100;

export interface SelfReporterDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly node: ClusterNode;
  /** Sends the report to the leader, which may be this node. */
  readonly report: Operations['report'];
  readonly facts: () => Omit<SelfReport, 'nodeId'>;
}

export class SelfReporter {
  readonly #deps: SelfReporterDeps;
  #busy = false;
  #retry: Timer | null = null;
  #soon: Timer | null = null;
  #stopped = false;
  #stopWatching: () => void = () => undefined;

  constructor(deps: SelfReporterDeps) {
    this.#deps = deps;
  }

  start(): void {
    // The check is delayed because the node's view of the cluster changes most often during an
    // election, and checking at each change would slow the election down.
    this.#stopWatching = this.#deps.node.onView(
      () =>
        (this.#soon ??= this.#deps.clock.after(SOON_MS, () => {
          this.#soon = null;
          this.check();
        })),
    );
    this.check();
  }

  stop(): void {
    this.#stopped = true;
    this.#stopWatching();
    this.#soon?.cancel();
    this.#retry?.cancel();
  }

  /** Sends a report if this node's facts differ from its record. Call when a fact has changed. */
  check(): void {
    if (this.#busy || this.#stopped || this.#retry !== null) return;
    const { node, facts, report, log } = this.#deps;
    const { state, selfId, leader } = node.view();
    const member = memberById(state, selfId);
    const now = facts();
    if (member === undefined || leader === null || same(member, now)) return;
    this.#busy = true;
    report({ ...now, nodeId: selfId }).then(
      () => {
        this.#busy = false;
        // Check once more later. This node's copy of the record may not show the report yet, and
        // the facts may have changed again meanwhile.
        this.#later();
      },
      (error: unknown) => {
        this.#busy = false;
        log.debug('node.report-failed', { why: describeError(error) });
        this.#later();
      },
    );
  }

  #later(): void {
    if (this.#stopped) return;
    this.#retry = this.#deps.clock.after(RETRY_MS, () => {
      this.#retry = null;
      this.check();
    });
  }
}

function same(known: Omit<SelfReport, 'nodeId'>, now: Omit<SelfReport, 'nodeId'>): boolean {
  return (
    known.version === now.version &&
    known.formatVersion === now.formatVersion &&
    known.address === now.address &&
    known.certExpires === now.certExpires &&
    known.macs.join() === now.macs.join() &&
    `${known.poolMacs ?? []}` === `${now.poolMacs ?? []}`
  );
}
