/** A speaker runs on a worker node. Whatever it sends must not affect the voters. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { REMOVED_PEER_GRACE_MS } from '../../../src/cluster/node/peer-list.ts';
import type { SelfReport } from '../../../src/cluster/operations.ts';
import { standbyPeers } from '../../../src/cluster/standby/need.ts';
import { clusterFormatVersion, FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { withBgpSessionsOf } from '../../../src/cluster/status/bgp.ts';
import { withCountsOf } from '../../../src/cluster/status/counts.ts';
import { Observations } from '../../../src/cluster/status/observations.ts';
import { listedFaults, withFindings } from '../../../src/cluster/status/peer-findings.ts';
import { boundedReply } from '../../../src/cluster/status/speaker-reply.ts';
import type { HeartbeatReply } from '../../../src/raft/message.ts';
import { grown, refusal, request } from './control-fixture.ts';

async function withSpeaker() {
  const lab = await grown();
  const { token } = await lab.token();
  const joiner = request(token, { role: 'speaker', name: 's', address: 's:1' });
  const admitted = await lab.askAny((each) => each.admit(joiner));
  const leader = lab.cluster.node('n1');
  const head = { from: admitted.nodeId, to: 'n1', term: leader.view().term };
  const eligibility = { eligible: false, reason: '' };
  const ack: HeartbeatReply = { ...head, type: 'heartbeat-reply', round: 1, eligibility };
  const report = (fields: Partial<SelfReport>): Promise<void> => {
    const facts = {
      version: '1.0.0',
      formatVersion: FORMAT_VERSION,
      address: 's:1',
      certExpires: '',
      macs: [],
    };
    return lab.askAny((each) => each.report({ nodeId: head.from, ...facts, ...fields }));
  };
  return { lab, admitted, leader, head, ack, report };
}

test('a speaker that has removed itself cannot pose as the leader', async () => {
  const { lab, leader, head } = await withSpeaker();
  await lab.askAny((each) => each.removeMember({ name: 's', force: false }));

  for (const waitMs of [0, 2 * REMOVED_PEER_GRACE_MS]) {
    await lab.cluster.clock.advance(waitMs);
    const term = head.term + 1;
    leader.receive({ ...head, type: 'heartbeat', term, commit: 0, round: 1, promiseMs: 400 });
    assert.partialDeepStrictEqual(leader.view(), { role: 'leader', term: head.term });
  }
});

test('a removed voter is heard during its grace period, and not afterwards', async () => {
  const lab = await grown();
  await lab.askAny((each) => each.removeMember({ name: 'n3', force: false }));
  lab.cluster.kill('n3');
  const node = lab.cluster.node('n1');
  const isHeard = (): boolean => {
    const term = node.view().term + 1;
    const release = { term, leader: 'n3' };
    node.receive({ type: 'lease-release', from: 'n3', to: 'n1', term, release });
    return node.view().term === term;
  };

  assert.equal(isHeard(), true);
  await lab.cluster.clock.advance(2 * REMOVED_PEER_GRACE_MS);
  assert.equal(isHeard(), false);
});

test('no member adopts the term in a reply of a speaker', async () => {
  const { lab, head, ack } = await withSpeaker();
  await lab.cluster.clock.advance(100);

  for (const to of ['n1', 'n2']) {
    const forged = { ...head, to, term: Number.MAX_SAFE_INTEGER };
    const node = lab.cluster.node(to);
    node.receive({ ...ack, ...forged });
    node.receive({ ...forged, type: 'vote-reply', granted: false, promiseRemainingMs: 0 });
    const position = { index: 0, hintIndex: 0, hintTerm: 0 };
    node.receive({ ...forged, type: 'append-reply', rejected: true, ...position });
    assert.equal(node.view().term, head.term);
  }
});

test('a speaker cannot claim to have applied entries that do not exist', async () => {
  const { leader, ack } = await withSpeaker();
  const isHeard = (applied: number): boolean => {
    leader.receive({ ...ack, grantRequest: { incarnation: 1, askedAt: 1, applied, refuses: [] } });
    return leader.raftStatus().peers.some((peer) => peer.id === ack.from && peer.recentlyActive);
  };

  assert.equal(isHeard(leader.raftStatus().lastIndex + 1), false);
  assert.equal(isHeard(leader.raftStatus().lastIndex), true);
});

test("a speaker cannot lower the cluster's format version", async () => {
  const { leader, report } = await withSpeaker();

  for (const version of [0, 6, FORMAT_VERSION - 1]) {
    await assert.rejects(report({ formatVersion: version }), refusal('version-too-old'));
  }
  const ofVoter = { nodeId: 'n2', address: 'n2:7443', formatVersion: 12 };
  await assert.rejects(report(ofVoter), refusal('version-too-old'));
  await report({ version: '2.0.0', formatVersion: FORMAT_VERSION + 1 });
  await report({ version: '1.0.0', formatVersion: FORMAT_VERSION });

  assert.equal(clusterFormatVersion(leader.view().state), FORMAT_VERSION);
});

test('every field of a report is bounded', async () => {
  const { report } = await withSpeaker();
  const mac = '02:00:00:00:00:01';
  const invalid: Partial<SelfReport>[] = [
    { version: 'v'.repeat(65) },
    { version: '1.0\u001b[2J' },
    { certExpires: 'soon' },
    { certExpires: `2027-01-01 (${'x'.repeat(1_000)})` },
    { macs: ['x'.repeat(1_000)] },
    { macs: Array(65).fill(mac) },
    { address: 'n2:7443' },
  ];

  for (const fields of invalid) await assert.rejects(report(fields), refusal('bad-request'));
  await report({ certExpires: '2027-01-01T00:00:00.000Z', macs: [mac] });
});

test('an observation has a valid time, and each VIP is listed once', () => {
  const observations = new Observations();
  const seen = { address: '10.0.0.100', reached: false, reason: '', code: 'c'.repeat(1_000) };
  const listed = (ageMs: number) => {
    observations.note(
      { nodeId: `w${ageMs}`, term: 1, ageMs, observations: [seen, seen] },
      1,
      5_000,
    );
    return observations.list(1, 5_000);
  };

  assert.deepEqual([listed(Number.NEGATIVE_INFINITY), listed(Number.NaN)], [[], []]);
  assert.deepEqual(
    listed(10).map(({ atWallMs, code }) => [atWallMs, code?.length]),
    [[4_990, 200]],
  );
});

test("a speaker's status reply cannot break or flood the status of a voter", async () => {
  const { lab, head } = await withSpeaker();
  const own = await lab.control('n1').status({ linearizable: false });
  const here = { ...own, bgp: { sessions: [], unknownMembers: [] } };
  const merged = (reply: unknown) => {
    const bounded = boundedReply('s', reply);
    const replies = new Map([[head.from, bounded]]);
    const whole = withBgpSessionsOf(withCountsOf(here, replies), replies);
    return withFindings(whole, bounded ? listedFaults(bounded) : []);
  };
  const session = {
    member: 'n2',
    peer: '10.0.0.1',
    localAs: 1,
    peerAs: 2,
    state: 'down',
    since: '',
    reason: 'refused',
    detail: 'a\u001bb',
    families: [],
    bfd: 'off',
    prefixes: 0,
    drops: 0,
  };

  const invalid = [7, { bgp: { sessions: [null] } }, { hooks: { failures: Array(999).fill('') } }];
  for (const reply of invalid) assert.deepEqual(merged(reply).bgp?.unknownMembers, ['s']);
  const valid = merged({
    frontends: 7,
    bgp: { sessions: [session] },
    hooks: { failures: ['x'.repeat(100_000)] },
  });
  assert.deepEqual(valid.bgp?.sessions, [{ ...session, member: 's', detail: 'a b' }]);
  assert.ok(valid.findings.some(({ message }) => message === 'x'.repeat(1_024)));
});

test('a speaker gets no standby link', async () => {
  const { members } = (await withSpeaker()).leader.view().state;
  const names = standbyPeers(members, 'n1').map(({ name }) => name);
  assert.deepEqual(names, ['n2', 'n3']);
});
