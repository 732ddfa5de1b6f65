/** The catalog of findings, the verdict that follows from them, and their way to every member. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as settled } from 'node:timers/promises';
import { atOnce } from '../../../src/base/slices.ts';
import { catalog, catalogSections } from '../../../src/cluster/findings/catalog.ts';
import { type Detection, findingOf, findingsOf } from '../../../src/cluster/findings/finding.ts';
import { type FindingsReport, HostReports } from '../../../src/cluster/findings/host-reports.ts';
import { FindingsSender } from '../../../src/cluster/findings/sender.ts';
import { judge } from '../../../src/cluster/findings/verdict.ts';
import { expiryAdvice } from '../../../src/cluster/status/expiry.ts';
import {
  listedFaults,
  sharedFindings,
  withFindings,
} from '../../../src/cluster/status/peer-findings.ts';
import { buildingStatus } from '../../../src/cluster/status/status.ts';
import { facts, founded, local, member, view, withMembers } from './status-facts.ts';

const linkDown: Detection = { code: 'service-link-down', subject: 'eth1', message: 'eth1 is down' };
const unshared: Detection = { code: 'clock-behind', message: 'the clock is behind' };
const reported = { ...linkDown, subject: 'eth1', remedy: 'repair it', isAdvice: false };

test('every code is defined once, with a remedy for systemd and for pods', () => {
  const codes = Object.values(catalogSections).flatMap((section) => Object.keys(section));
  assert.equal(codes.length, Object.keys(catalog).length);
  for (const [code, { remedy, meaning, scope, sharedBy }] of Object.entries(catalog)) {
    assert.match(code, /^[a-z\d]+(-[a-z\d]+)*$/);
    assert.match(meaning, /^[A-Z].*\.$/, code);
    for (const text of [remedy.systemd, remedy.pod]) {
      assert.match(text, /\w+ \S+/, `${code} needs both remedies`);
      assert.doesNotMatch(text, /\{(?!subject\}|host\})/, code);
    }
    assert.doesNotMatch(remedy.pod, /systemctl|journalctl|systemd/, code);
    assert.ok(sharedBy !== 'any' || scope === 'host', `${code} is reported as a host's`);
  }
});

test("a host's remedy fits its own agent, and the cluster's remedy fits the other members", () => {
  const hook: Detection = { code: 'hook-failed', message: '' };
  const voter: Detection = { code: 'member-unreachable', subject: 'n2', message: '' };
  const speakerPod = { name: 'w1', isPod: true };

  assert.match(findingOf(hook, { name: 'n1' }).remedy, /journalctl -u holdfast` on n1/);
  assert.match(findingOf(hook, speakerPod).remedy, /kubectl logs.* on w1/);
  assert.match(findingOf(voter, speakerPod).remedy, /holdfast member remove n2/);
  assert.match(findingOf(voter, { ...speakerPod, isChartPod: true }).remedy, /check its pod/);
});

test('the verdict is the worst severity, and faults are listed before advice', () => {
  const judged = (...codes: readonly Detection['code'][]): string => {
    const detections = codes.map((code) => ({ code, message: code }));
    const { verdict, findings } = judge(findingsOf(detections, { name: 'n1' }), 'n1');
    return [verdict, ...findings.map(({ code }) => code)].join(' ');
  };
  assert.equal(judged(), 'healthy');
  assert.equal(judged('no-pool'), 'healthy no-pool');
  assert.equal(judged('no-pool', 'backend-down'), 'degraded backend-down no-pool');
  assert.equal(judged('backend-down', 'agent-starting'), 'unknown backend-down agent-starting');
  assert.equal(judged('no-quorum', 'backend-down'), 'down no-quorum backend-down');
});

test("findings merge by code and subject, and a host's own also by host", () => {
  const all = ['n1', 'n2', 'n3'].flatMap((name) =>
    findingsOf([linkDown, { code: 'backend-down', subject: 'b', message: `from ${name}` }], {
      name,
    }),
  );
  const { findings, warnings } = judge(all, 'n1');

  assert.equal(findings.length, 4);
  assert.deepEqual(
    warnings.map((line) => line.split(';')[0]),
    ['on n1, n2, n3: eth1 is down', 'from n1'],
  );
});

/** The status of the leader, to which the speaker w1 has reported a fault. */
function leaderStatus(changes: { readonly isReachable?: boolean; readonly term?: number } = {}) {
  const { isReachable = true, term = view.term } = changes;
  const reports = new HostReports();
  reports.note({ nodeId: 'w1', findings: [reported] }, term);
  const contacts = new Map([['w1', { reachable: isReachable, lastContactMs: 1 }]]);
  const members = [...founded.members, member('w1', { role: 'speaker', joinsAs: 'speaker' })];
  return atOnce(buildingStatus(withMembers(members, { reports, local: { ...local, contacts } })));
}

test("a member's report reaches the others through the leader", () => {
  const line = 'on w1: eth1 is down; repair it';
  const leader = leaderStatus();
  const follower = atOnce(buildingStatus({ ...facts, local: { ...local, name: 'n2' } }));
  const whole = withFindings(follower, sharedFindings(follower, [leader]));

  assert.deepEqual([leader.verdict, leader.warnings[0]], ['degraded', line]);
  assert.deepEqual([whole.verdict, whole.warnings[0]], ['degraded', line]);
});

test('a report ends with its member, with the term, and with a newer reply from that member', () => {
  assert.equal(leaderStatus({ isReachable: false }).verdict, 'healthy');
  assert.equal(leaderStatus({ term: view.term - 1 }).verdict, 'healthy');
  const recovered = atOnce(buildingStatus({ ...facts, local: { ...local, name: 'w1' } }));
  assert.deepEqual(sharedFindings(recovered, [leaderStatus()]), []);
});

test('a failed hook is shown once, although both its report and its status name it', () => {
  const message = 'the claim hook for 10.0.0.100 failed on n1 (1 attempt, retrying): exit 1';
  const alarms = [{ code: 'hook-failed', subject: '10.0.0.100', message }] as const;
  const own = atOnce(buildingStatus({ ...facts, local: { ...local, alarms } }));
  const listed = listedFaults({ ...own, hooks: { failures: [message] } } as typeof own);

  assert.deepEqual(
    listed.map(({ code }) => code),
    ['hook-failed'],
  );
  assert.deepEqual(withFindings(own, listed).findings, own.findings);
});

test('the leader keeps a bounded, printable part of a report', () => {
  const reports = new HostReports();
  const huge = { ...reported, message: '\u001b[2J'.repeat(9_999) };
  reports.note({ nodeId: 'w1', findings: Array(999).fill(huge) }, 1);
  const kept = reports.of({ id: 'w1', name: 'w1' }, 1);

  assert.equal(kept.length, 16);
  assert.match(kept[0]?.message ?? '', /^( \[2J){150}$/);
});

test('a member sends its shared findings only when they or the leader change', async () => {
  const state = { selfId: 'w1', leader: 'n1', term: 1, quorum: true };
  const sent: FindingsReport[] = [];
  let isFailing = false;
  const sender = new FindingsSender({
    view: () => state,
    send: async (report) => {
      sent.push(report);
      if (isFailing) throw new Error('unreachable');
    },
    onError: () => undefined,
  });
  /** The sizes of the reports that two checks send. */
  const checked = async (...detections: readonly Detection[]): Promise<number[]> => {
    for (let round = 0; round < 2; round++) {
      sender.check(() => findingsOf(detections, { name: 'w1' }));
      await settled();
    }
    return sent.splice(0).map(({ findings }) => findings.length);
  };

  assert.deepEqual(await checked(), [0], "it replaces a previous agent's report");
  assert.deepEqual(await checked(unshared), []);
  state.term++;
  assert.deepEqual(await checked(), []);
  assert.deepEqual(await checked(linkDown), [1]);
  state.term++;
  assert.deepEqual(await checked(linkDown), [1]);
  isFailing = true;
  assert.deepEqual(await checked(), [0, 0]);
  isFailing = false;
  assert.deepEqual(await checked(), [0]);
});

test('what takes work on every host to replace is reported a year ahead', () => {
  const inDays = (days: number): number => days * 86_400_000;
  const codesAt = (days: number, caDays: number): string[] => {
    const token = { secretHash: '', usesLeft: null, description: '', revoked: false };
    const expiresWallMs = inDays(days);
    const tokens = [
      { ...token, id: 'local-abcdef', expiresWallMs },
      { ...token, id: 'local-revoke', expiresWallMs, revoked: true },
      { ...token, id: 'abcdef', expiresWallMs },
      { ...token, id: 'speaker-former', expiresWallMs: 0, description: 'made by add-speakers' },
      {
        ...token,
        id: 'speaker-abcdef',
        expiresWallMs,
        description: 'made by add-speakers for a/b',
      },
    ];
    const members = [member('n1', { certExpires: new Date(expiresWallMs).toISOString() })];
    const advice = expiryAdvice({ ...founded, members, tokens }, 0, inDays(caDays));
    return advice.map(({ code }) => code.replace('-expiring', ''));
  };
  assert.deepEqual(codesAt(366, 366), []);
  assert.deepEqual(codesAt(365, 365), ['ca', 'worker-token']);
  assert.deepEqual(codesAt(30, 999), ['certificate', 'worker-token', 'speaker-token']);
  assert.deepEqual(codesAt(30, 30), ['ca', 'worker-token', 'speaker-token']);
});

test("the advice for Cilium's unreadable table fits the way of installing", () => {
  const remedy = (isPod: boolean): string =>
    findingOf({ code: 'cilium-table-unreadable', message: '' }, { name: 'n4', isPod }).remedy;
  assert.match(remedy(true), /add-speakers` or `helm upgrade/);
  assert.doesNotMatch(remedy(false), /helm|pod/);
});
