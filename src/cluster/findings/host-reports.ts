/**
 * The findings that members have sent to the leader, which adds them to its status. They are kept
 * in memory for one term: each member sends its own again to a new leader.
 */
import { printable } from '../../base/words.ts';
import type { NodeId, Term } from '../../raft/types.ts';
import type { Finding } from './finding.ts';

export interface ReportedFinding extends Pick<Finding, 'code' | 'subject' | 'message' | 'remedy'> {
  readonly isAdvice: boolean;
}

/**
 * All of a member's findings that the other members should show too. Each report replaces the
 * member's previous one.
 */
export interface FindingsReport {
  readonly nodeId: NodeId;
  readonly findings: readonly ReportedFinding[];
}

export const MAX_REPORTED = 16;
const MAX_NAME_CHARS = 128;
const MAX_TEXT_CHARS = 600;

/** Cuts a report to the size that the leader keeps. */
export function bounded(findings: readonly ReportedFinding[]): ReportedFinding[] {
  return findings.slice(0, MAX_REPORTED).map(({ code, subject, message, remedy, isAdvice }) => ({
    code: printable(code, MAX_NAME_CHARS),
    subject: printable(subject, MAX_NAME_CHARS),
    message: printable(message, MAX_TEXT_CHARS),
    remedy: printable(remedy, MAX_TEXT_CHARS),
    isAdvice,
  }));
}

export class HostReports {
  readonly #reports = new Map<NodeId, readonly ReportedFinding[]>();
  #term: Term = 0;

  note({ nodeId, findings }: FindingsReport, term: Term): void {
    if (term !== this.#term) this.#reports.clear();
    this.#term = term;
    if (findings.length === 0) this.#reports.delete(nodeId);
    else this.#reports.set(nodeId, bounded(findings));
  }

  /**
   * The findings that a member has reported in this term. Their host, scope and severity are set
   * here, so that a member can report only on itself, and cannot make the cluster's verdict DOWN.
   */
  of({ id, name }: { readonly id: NodeId; readonly name: string }, term: Term): Finding[] {
    const findings = (term === this.#term && this.#reports.get(id)) || [];
    return findings.map(({ code, subject, isAdvice, message, remedy }) => ({
      code,
      subject,
      severity: isAdvice ? 'advice' : 'degraded',
      scope: 'host',
      host: name,
      shared: true,
      message,
      remedy,
    }));
  }
}
