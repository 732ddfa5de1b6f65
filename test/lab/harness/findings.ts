/** Waits for what every member's `status` says. */
import assert from 'node:assert/strict';
import type { FindingCode } from '../../../src/cluster/findings/catalog.ts';
import type { Finding } from '../../../src/cluster/findings/finding.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import type { Host } from './host.ts';
import { untilStatus } from './service.ts';

/** Resolves with each member's status, once it has this verdict and such a finding. */
export async function untilFinding(
  members: readonly Host[],
  verdict: StatusDocument['verdict'],
  code: FindingCode,
  pattern: RegExp,
): Promise<StatusDocument[]> {
  const matches = (it: Finding): boolean =>
    it.code === code && pattern.test(`${it.host}: ${it.message}; ${it.remedy}`);
  const statuses: StatusDocument[] = [];
  for (const host of members) {
    const what = `${verdict} with ${code} like ${pattern}`;
    const status = await untilStatus(
      host,
      what,
      (it) => it.verdict === verdict && it.findings?.some(matches) === true,
    );
    assert.ok(status.warnings.length > 0);
    statuses.push(status);
  }
  return statuses;
}

/** Until every member is HEALTHY, and has no finding with this code. */
export async function untilCleared(members: readonly Host[], code: FindingCode): Promise<void> {
  for (const host of members) {
    await untilStatus(
      host,
      `HEALTHY without ${code}`,
      ({ verdict, findings = [] }) =>
        verdict === 'healthy' && findings.every((it) => it.code !== code),
    );
  }
}
