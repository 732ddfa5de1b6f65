/**
 * Sends the leader those findings of this host that the other members should show too. They are
 * sent when they change, and to each new leader. A host whose findings stay the same sends nothing.
 */
import type { ClusterView } from '../view.ts';
import type { Finding } from './finding.ts';
import { bounded, type FindingsReport } from './host-reports.ts';

export interface SenderDeps {
  readonly view: () => Pick<ClusterView, 'selfId' | 'leader' | 'term' | 'quorum'>;
  readonly send: (report: FindingsReport) => Promise<void>;
  /** The report is sent again at the next check. */
  readonly onError: (error: unknown) => void;
}

export class FindingsSender {
  readonly #deps: SenderDeps;
  /**
   * The last report that was sent to the leader. Null if this host does not know which report the
   * leader has. After a restart, for example, the leader may still have the previous agent's.
   */
  #sent: { readonly term: number; readonly text: string } | null = null;
  #isSending = false;

  constructor(deps: SenderDeps) {
    this.#deps = deps;
  }

  /** @param own called only if there is a leader to send the result to */
  check(own: () => readonly Finding[]): void {
    const { selfId: nodeId, leader, term, quorum } = this.#deps.view();
    // After a loss of quorum, the last report is sent again unless it was empty. The leader's disk
    // may have been rolled back meanwhile. It could then lead in the same term as before, but no
    // longer have the report.
    if (!quorum && this.#sent?.text !== '[]') this.#sent = null;
    if (this.#isSending || !quorum || leader === null || leader === nodeId) return;
    const findings = bounded(
      own()
        .filter(({ shared }) => shared)
        .map((it) => ({ ...it, isAdvice: it.severity === 'advice' })),
    );
    const text = JSON.stringify(findings);
    // A new leader starts without reports, so it needs no empty one.
    if (text === this.#sent?.text && (term === this.#sent.term || findings.length === 0)) return;
    this.#isSending = true;
    void this.#deps
      .send({ nodeId, findings })
      .then(() => {
        this.#sent = { term, text };
      })
      .catch((error: unknown) => {
        this.#sent = null;
        this.#deps.onError(error);
      })
      .finally(() => {
        this.#isSending = false;
      });
  }
}
