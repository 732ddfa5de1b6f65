/** Renders alarms as `status` prints them on a host with systemd. */
import { type Detection, findingsOf, lineOf } from '../../../src/cluster/findings/finding.ts';

export function linesOf(alarms: readonly Detection[]): string[] {
  return findingsOf(alarms, { name: 'here' }).map(lineOf);
}
