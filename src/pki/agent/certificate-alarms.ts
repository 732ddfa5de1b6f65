/**
 * Warns of members whose certificate is expired or not yet valid. Such a member is still accepted,
 * because its public key is the one that the cluster has recorded for it (its pinned key).
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Member } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import { type NodeCertificate, timeValidity } from '../inspect.ts';

type Period = Pick<NodeCertificate, 'notBeforeMs' | 'notAfterMs'>;

interface Accepted {
  readonly id: NodeId;
  readonly member: string;
  readonly validity: string;
  readonly period: Period | undefined;
}

interface Present {
  readonly members: readonly Pick<Member, 'id' | 'certExpires'>[];
  readonly wallNowMs: Millis;
}

export class CertificateAlarms {
  readonly #log: Logger;
  readonly #alarms = new Map<NodeId, Accepted>();

  constructor(log: Logger) {
    this.#log = log;
  }

  /** @param member the name of the member with this id */
  note(id: NodeId, member: string, validity: string, period?: Period): void {
    const former = this.#alarms.get(id);
    this.#alarms.set(id, { id, member, validity, period });
    if (former?.validity === validity && former.period?.notAfterMs === period?.notAfterMs) return;
    this.#log.warn('certificate.out-of-time', { member, validity });
  }

  /**
   * The warnings for `status`. An alarm is raised in a TLS handshake. Connections are long-lived,
   * so there may be no later handshake to show that the problem is over. Each alarm is therefore
   * checked against `present`, the current members and time, and left out if it no longer applies.
   */
  list(present?: Present): readonly Alarm<'certificate-invalid'>[] {
    return [...this.#alarms.values()]
      .filter((alarm) => present === undefined || stillApplies(alarm, present))
      .map(({ member, validity }) => ({
        code: 'certificate-invalid',
        subject: member,
        message: `the certificate of ${member} is ${validity}; accepted by its pinned key`,
      }));
  }
}

/** An alarm ends when the clock is corrected, the member renews, or the member is removed. */
function stillApplies(
  { id, validity, period }: Accepted,
  { members, wallNowMs }: Present,
): boolean {
  const member = members.find((each) => each.id === id);
  if (member === undefined) return false;
  if (period === undefined) return true;
  const hasRenewed =
    member.certExpires !== '' && Date.parse(member.certExpires) !== period.notAfterMs;
  return !hasRenewed && timeValidity(period, wallNowMs) === validity;
}
