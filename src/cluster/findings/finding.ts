/** A finding is one thing that is wrong: a component's alarm, completed from the catalog. Pure. */
import type { Alarm } from '../../base/alarm.ts';
import { catalog, type FindingCode } from './catalog.ts';
import type { Definition, Severity } from './definition.ts';

/** Published in `status -o json`. */
export interface Finding {
  /** A {@link FindingCode}, or one that only a newer member knows. */
  readonly code: string;
  /** Tells findings with the same code apart. `*` stands for those that are not listed. */
  readonly subject: string;
  readonly severity: Severity;
  readonly scope: Definition['scope'];
  /** The name of the member that reports it. */
  readonly host: string;
  /** Whether the other members repeat it. */
  readonly shared: boolean;
  readonly message: string;
  /** For the way in which that member is run. */
  readonly remedy: string;
}

export interface Detection extends Alarm<FindingCode> {
  /** Replaces the catalog's severity. */
  readonly severity?: Severity;
  /** Replaces the catalog's scope. */
  readonly scope?: Definition['scope'];
  /** The other members need this one, although the catalog does not share its code. */
  readonly isShared?: boolean;
}

/** The member that has detected something. */
export interface Reporter {
  readonly name: string;
  readonly isLeader?: boolean | undefined;
  /** Its agent runs in a pod of any kind. This selects the remedies for the host itself. */
  readonly isPod?: boolean | undefined;
  /** The chart runs all members. This selects the remedies for the cluster. */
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

/** A warning from a member before 0.7.0, whose text already includes any remedy. */
export function unclassified(text: string, host: string, severity: Severity): Finding {
  const code: FindingCode = 'unclassified';
  const source = { scope: 'cluster', host, shared: false } as const;
  return { code, subject: text, severity, ...source, message: text, remedy: '' };
}
