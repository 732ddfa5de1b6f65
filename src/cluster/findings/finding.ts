/** A finding is one thing that is wrong: a component's alarm, completed from the catalog. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import { catalog, type FindingCode } from './catalog.ts';
import type { Definition, Severity } from './definition.ts';

/** Published in `status -o json`. */
export interface Finding {
  /** A {@link FindingCode}, or one that only a newer member knows. */
  readonly code: string;
  /**
   * What the finding concerns, such as a VIP or a member's name. It tells findings with the same
   * code apart. A finding with the subject `*` covers every subject that has no finding of its own
   * with this code.
   */
  readonly subject: string;
  readonly severity: Severity;
  readonly scope: Definition['scope'];
  /** The name of the member that reports it. */
  readonly host: string;
  /** Whether the other members also show this finding in their `status`. */
  readonly shared: boolean;
  readonly message: string;
  /**
   * What to do, with the commands that fit the reporting member: those for systemd, or for a pod.
   */
  readonly remedy: string;
}

export interface Detection extends Alarm<FindingCode> {
  /** Replaces the catalog's severity. */
  readonly severity?: Severity;
  /** Replaces the catalog's scope. */
  readonly scope?: Definition['scope'];
  /**
   * Makes the other members show this finding too, even if the catalog has no `sharedBy` for its
   * code.
   */
  readonly isShared?: boolean;
}

/** The member that has detected something. */
export interface Reporter {
  readonly name: string;
  readonly isLeader?: boolean | undefined;
  /**
   * Whether its agent runs in a pod of any kind. Findings about the host itself then get the remedy
   * for pods.
   */
  readonly isPod?: boolean | undefined;
  /**
   * Whether its agent runs in a pod of the Helm chart. All members are then pods, so findings about
   * the cluster get the remedy for pods too.
   */
  readonly isChartPod?: boolean | undefined;
}

export function findingOf(detection: Detection, reporter: Reporter): Finding {
  const { code, subject = '', message } = detection;
  const { severity, scope, sharedBy, remedy } = catalog[code];
  const isPod = reporter.isChartPod || (scope === 'host' && reporter.isPod);
  const standard = remedy[isPod ? 'pod' : 'systemd'].replaceAll(/\{(subject|host)\}/g, (_, name) =>
    name === 'host' ? reporter.name : subject,
  );
  return {
    code,
    subject,
    severity: detection.severity ?? severity,
    scope: detection.scope ?? scope,
    host: reporter.name,
    shared:
      detection.isShared === true ||
      sharedBy === 'any' ||
      (sharedBy === 'leader' && reporter.isLeader === true),
    message,
    remedy: detection.remedy ?? standard,
  };
}

export function findingsOf(detections: readonly Detection[], reporter: Reporter): Finding[] {
  return detections.map((detection) => findingOf(detection, reporter));
}

/** The message and the remedy in one line. */
export function lineOf({ message, remedy }: Pick<Finding, 'message' | 'remedy'>): string {
  return remedy === '' ? message : `${message}; ${remedy}`;
}
