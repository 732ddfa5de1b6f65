/** Adapts remedies to a cluster without a quorum, which accepts no change. Pure. */
import type { FindingCode } from './catalog.ts';
import type { Finding } from './finding.ts';

/** The remedies of these findings change the cluster's state. */
const NEED_QUORUM: ReadonlySet<string> = new Set<FindingCode>([
  'address-retained',
  'ca-expiring',
  'certificate-expiring',
  'cilium-table-unreadable',
  'cordon-keeps-vips',
  'health-check-unauthorized',
  'no-backend',
  'no-pool',
  'node-not-member',
  'nothing-served',
  'pool-deleted',
  'pool-exhausted',
  'service-off-network',
  'speaker-token-expiring',
  'too-few-voters',
  'vip-given-up',
  'vip-without-frontend',
  'worker-token-expiring',
  // The remedy for this finding is to reset the member. It must wait for a quorum too, because a
  // reset destroys the member's Raft log, which may be needed to recover the quorum.
  'log-rolled-back',
]);

/**
 * The usual remedy of these findings also suggests removing the member, which needs a quorum. These
 * texts replace that remedy.
 */
const FIRST_STEPS: Readonly<Record<string, string>> = {
  'member-unreachable': 'check its host, its agent and its network',
  'speakers-unreachable': 'check their hosts, their agents and their network',
} satisfies Partial<Record<FindingCode, string>>;

export function withoutQuorum(finding: Finding): Finding {
  const { code, remedy } = finding;
  if (NEED_QUORUM.has(code)) return { ...finding, remedy: `once the quorum is back: ${remedy}` };
  return { ...finding, remedy: FIRST_STEPS[code] ?? remedy };
}
