/**
 * Reports this node's version, address, certificate and MACs to the leader, and retries until the
 * replicated record matches.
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
  /** Forwarded to the leader if necessary. */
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
    // Delayed, because views change most during an election, which must not be slowed down.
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

  /** Reports any difference. Call when a fact has changed. */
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
        // The record may lag behind the reply, and the facts may have changed again.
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
