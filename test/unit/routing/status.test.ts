/** Warnings about BGP sessions. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { redirectChecks } from '../../../src/cli/doctor/bgp.ts';
import { findingsOf } from '../../../src/cluster/findings/finding.ts';
import { warningsOf } from '../../../src/cluster/findings/verdict.ts';
import { bgpFaults } from '../../../src/cluster/status/bgp.ts';
import { linesOf } from '../cluster/alarm-lines.ts';
import { downSession } from './sample-session.ts';

test('members with the same problem share one warning', () => {
  const findings = ['n1', 'n2'].flatMap((name) => findingsOf(bgpFaults([downSession]), { name }));
  const faults = warningsOf(findings, 'n1');
  assert.match(faults.join('\n'), /^on n1, n2: the BGP session with 10.0.0.1 is down: .*neighbor$/);
});

test('an established session is a fault while BFD is down or it has no address family', () => {
  const up = { ...downSession, state: 'established', reason: null, detail: null } as const;
  assert.match(linesOf(bgpFaults([up])).join(), /no usable address family/);
  assert.match(linesOf(bgpFaults([{ ...up, families: [4] }])).join(), /enable BFD on the router/);
  assert.deepEqual(bgpFaults([{ ...up, families: [4], bfd: 'off' }]), []);
});

test('doctor warns of ICMP redirects only for routed VIPs on a shared subnet', () => {
  const vip = { address: '10.9.0.1', interface: 'eth0', problem: null, sysctls: {} };
  const checks = (fields: object, sharedLan?: string) =>
    redirectChecks({
      status: { value: null },
      vips: [{ ...vip, answering: { value: [] }, ...fields }],
      sharedLan,
    });
  assert.match(JSON.stringify(checks({ isRouted: true }, 'eth0')), /warn.*send_redirects/);
  assert.deepEqual([checks({ isRouted: true }), checks({}, 'eth0')], [[], []]);
});
