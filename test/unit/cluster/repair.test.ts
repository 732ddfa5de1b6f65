/** Member repair on real nodes with a virtual clock: who votes after failures and Node hints. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { neededMembers } from '../../../src/cluster/membership/repair.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import type { MemberNode } from '../../../src/cluster/state/kubernetes.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { clusterChanges } from '../../../src/events/agent/members.ts';
import { TestCluster } from './cluster.ts';

const DELAY_MS = 3_000;

class Fleet extends TestCluster {
  drainHoldImage: string | undefined;

  static async of(size: number, enabled = true): Promise<Fleet> {
    const fleet = new Fleet();
    fleet.node('n1').start();
    const spec = { ...(await fleet.state()).spec, memberRepair: { enabled, delayMs: DELAY_MS } };
    await fleet.propose({ type: 'set-spec', spec, expectedRevision: null });
    for (let number = 2; number <= size; number++) await fleet.join(`n${number}`);
    await fleet.clock.advance(2_000);
    return fleet;
  }

  async state(): Promise<ClusterState> {
    return (await this.elected()).node.view().state;
  }

  /** The voters, a bar and the learners, after `ms` more. */
  async rolesAfter(ms: number): Promise<string> {
    await this.clock.advance(ms);
    const { config } = (await this.elected()).node.raftStatus();
    const state = await this.state();
    assert.deepEqual(decodeState(encodeState(state)), state);
    return [...config.voters, '|', ...config.learners].join(' ');
  }

  async hint(id: string, state: MemberNode['state']): Promise<void> {
    const others = (await this.state()).kubernetes?.memberNodes?.filter((it) => it.id !== id);
    const { drainHoldImage } = this;
    const connection = {
      id: 'k',
      tokenHash: '',
      server: '',
      serverName: '',
      caCertificate: '',
      loadBalancerClass: '',
      isDefault: true,
      addsBackends: true,
      apiServers: [],
      nonMemberNodes: [],
      ...(drainHoldImage && { drainHoldImage }),
      memberNodes: [...(others ?? []), { id, node: id, state }],
    };
    await this.propose({ type: 'set-kubernetes', connection, expectedId: '' });
  }

  needs(id: string): boolean {
    const node = this.leader()?.node;
    return node === undefined || neededMembers(node.raftStatus(), node.view().state).includes(id);
  }

  /** Cluster API's order, with a power-off at the very moment that the drain is released. */
  async deleteMachine(id: string): Promise<void> {
    await this.hint(id, 'cordoned');
    await this.clock.until(`${id} to be dispensable`, () => !this.needs(id));
    this.kill(id);
    await this.elected();
    await this.hint(id, 'deleted');
  }
}

test('a voter is swapped after the delay, and gets its vote back when it has returned', async () => {
  const fleet = await Fleet.of(4);
  const before = await fleet.state();
  fleet.isolate('n3');
  assert.equal(await fleet.rolesAfter(DELAY_MS - 500), 'n1 n2 n3 | n4');
  assert.equal(await fleet.rolesAfter(1_000), 'n1 n2 n4 | n3');
  assert.deepEqual(
    clusterChanges(before, await fleet.state(), 'n1').map(({ event }) => event),
    ['member.demoted', 'member.promoted'],
  );
  fleet.heal();
  assert.equal(await fleet.rolesAfter(DELAY_MS - 500), 'n1 n2 n4 | n3');
  assert.equal(await fleet.rolesAfter(1_500), 'n1 n2 n3 | n4');
  assert.deepEqual((await fleet.state()).members, before.members);
  assert.equal(fleet.leader()?.id, 'n1');
});

test('a replacement that leads keeps the vote, unless the returning host is preferred', async () => {
  const fleet = await Fleet.of(4);
  fleet.isolate('n3');
  await fleet.rolesAfter(DELAY_MS + 500);
  await fleet.settled(fleet.node('n1').transfer('n4'));
  fleet.heal();
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n4 | n3');
  await fleet.propose({ type: 'set-member', id: 'n3', priority: 5, address: null, draining: null });
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 | n4');
});

test('the voters do not grow while one is unreachable', async () => {
  const fleet = await Fleet.of(4);
  fleet.kill('n2');
  await fleet.join('n5');
  assert.equal(await fleet.rolesAfter(2_000), 'n1 n2 n3 | n4 n5');
  assert.equal(await fleet.rolesAfter(DELAY_MS), 'n1 n3 n4 | n2 n5');
});

test('without a learner, five voters shrink to three and no further', async () => {
  const fleet = await Fleet.of(5);
  fleet.kill('n2');
  assert.equal(await fleet.rolesAfter(DELAY_MS + 500), 'n1 n2 n3 n4 n5 |');
  fleet.kill('n3');
  assert.equal(await fleet.rolesAfter(DELAY_MS + 500), 'n1 n4 n5 | n2 n3');
  fleet.kill('n4');
  assert.equal(await fleet.rolesAfter(DELAY_MS + 500), 'n1 n4 n5 | n2 n3');
  for (const id of ['n2', 'n3', 'n4']) fleet.restart(id);
  assert.equal(await fleet.rolesAfter(3 * DELAY_MS), 'n1 n2 n3 n4 n5 |');
});

for (const order of ['new host first', 'old host first']) {
  test(`three hosts are replaced twice over without Kubernetes, ${order}`, async () => {
    const fleet = await Fleet.of(3);
    for (let old = 1; old <= 6; old++) {
      if (order === 'new host first') await fleet.join(`n${old + 3}`);
      fleet.kill(`n${old}`);
      if (order === 'old host first') await fleet.join(`n${old + 3}`);
      await fleet.rolesAfter(DELAY_MS + 2_000);
    }
    assert.equal(await fleet.rolesAfter(0), 'n7 n8 n9 | n1 n2 n3 n4 n5 n6');
  });
}

test('nothing is repaired when it is turned off', async () => {
  const fleet = await Fleet.of(4, false);
  await fleet.hint('n3', 'deleted');
  fleet.kill('n3');
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 | n4');
});

test('a single machine is replaced twice', async () => {
  const fleet = await Fleet.of(1);
  for (const [old, next] of [
    ['n1', 'n2'],
    ['n2', 'n3'],
  ] as const) {
    await fleet.join(next);
    await fleet.deleteMachine(old);
    assert.equal(await fleet.rolesAfter(DELAY_MS + 500), `${next} |`);
  }
});

test('three machines are scaled down to one without a pause', async () => {
  const fleet = await Fleet.of(3);
  await fleet.deleteMachine('n1');
  await fleet.deleteMachine(defined(fleet.leader(), 'a leader').id);
  assert.match(await fleet.rolesAfter(DELAY_MS + 1_000), /^n[23] \|$/);
});

test('a cordon changes nothing while the quorum can spare the voter', async () => {
  const fleet = await Fleet.of(3);
  for (const id of ['n1', 'n2']) await fleet.hint(id, 'cordoned');
  fleet.isolate('n2');
  assert.equal(await fleet.rolesAfter(DELAY_MS - 1_000), 'n1 n2 n3 |', 'n2 may only restart');
  assert.ok(fleet.needs('n1'));
  fleet.heal();
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 |');
  assert.deepEqual([fleet.leader()?.id, fleet.needs('n1')], ['n1', false]);
});

test('a cordon beside a failed voter keeps three voters', async () => {
  const fleet = await Fleet.of(3);
  fleet.kill('n3');
  await fleet.hint('n2', 'cordoned');
  assert.equal(await fleet.rolesAfter(3 * DELAY_MS), 'n1 n2 n3 |');
  fleet.kill('n1');
  fleet.restart('n3');
  await fleet.elected('n1');
});

for (const [state, image] of [
  ['cordoned', 'pause'],
  ['deleted', undefined],
] as const) {
  test(`a ${image ? 'held drain' : 'deleted Node'} may leave fewer than three voters`, async () => {
    const fleet = await Fleet.of(3);
    fleet.drainHoldImage = image;
    fleet.kill('n3');
    await fleet.hint('n2', state);
    assert.equal(await fleet.rolesAfter(3 * DELAY_MS), 'n1 | n2 n3');
  });
}

test('the last voter survives a power cut at the moment that the drain is released', async () => {
  const fleet = await Fleet.of(2);
  await fleet.hint('n1', 'cordoned');
  await fleet.clock.until('the release', () => !fleet.needs('n1'));
  for (const id of ['n1', 'n2']) fleet.kill(id);
  fleet.restart('n2');
  assert.equal(await fleet.rolesAfter(0), 'n2 | n1');
});

test('a cordon does not wait for the delay if a learner can replace the absent voter', async () => {
  const fleet = await Fleet.of(4);
  fleet.kill('n3');
  await fleet.hint('n2', 'cordoned');
  assert.equal(await fleet.rolesAfter(1_000), 'n1 n2 n4 | n3');
});

test('the vote stays if every other member is cordoned too', async () => {
  const fleet = await Fleet.of(2);
  for (const id of ['n2', 'n1']) await fleet.hint(id, 'cordoned');
  assert.equal(await fleet.rolesAfter(DELAY_MS), 'n1 | n2');
});

test('where drains are held, a cordoned leader hands over before it is released', async () => {
  const fleet = await Fleet.of(3);
  fleet.drainHoldImage = 'pause';
  await fleet.hint('n2', 'cordoned');
  await fleet.hint('n1', 'cordoned');
  await fleet.clock.until('the release', () => !fleet.needs('n1'));
  assert.equal(fleet.leader()?.id, 'n3');
  assert.equal(await fleet.rolesAfter(DELAY_MS), 'n1 n2 n3 |');
});

test('a deleted Node removes only an unreachable member, and never a witness', async () => {
  const fleet = await Fleet.of(3);
  await fleet.join('n4', 'witness');
  for (const id of ['n3', 'n4']) await fleet.hint(id, 'deleted');
  fleet.kill('n4');
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 | n4');
  fleet.kill('n3');
  assert.equal(await fleet.rolesAfter(DELAY_MS - 500), 'n1 n2 n3 | n4');
  assert.equal(await fleet.rolesAfter(1_000), 'n1 n2 | n4');
});

test('a speaker is removed once its Node is deleted and it is unreachable', async () => {
  const fleet = await Fleet.of(3);
  await fleet.join('n4', 'speaker');
  await fleet.hint('n4', 'deleted');
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 | n4');
  fleet.kill('n4');
  assert.equal(await fleet.rolesAfter(2 * DELAY_MS), 'n1 n2 n3 |');
});

test('a removal notice counts only from a voter, and only without a quorum', async () => {
  const fleet = await Fleet.of(3);
  await fleet.join('n4', 'speaker');
  await fleet.rolesAfter(500);
  const node = fleet.node('n3');
  assert.equal(node.reportRemoval('n1'), false);
  fleet.isolate('n3');
  await fleet.rolesAfter(2_000);
  assert.deepEqual(
    ['n4', 'n9', 'n1', 'n2'].map((id) => node.reportRemoval(id)),
    [false, false, true, false],
  );
  await fleet.rolesAfter(2_000);
  assert.deepEqual([node.view().removed, fleet.host('n3').peers], [true, []]);
});

test('a demotion that was decided on other roles is refused', async () => {
  const state = await (await Fleet.of(2)).state();
  for (const [ids, replacement] of [
    [[], null],
    [['n1'], null],
    [['n2'], null],
    [['n1'], 'n1'],
    [['n1'], 'unknown'],
  ] as const) {
    const command = { type: 'demote-members', ids, replacement } as const;
    assert.equal(apply(state, command, 99).result.ok, false, `${ids} for ${replacement}`);
  }
});

test('the spec keeps memberRepair only if it differs from the default', async () => {
  const { spec } = await (await Fleet.of(1)).state();
  const document = specToDocument({ clusterName: 'test', revision: 1, spec });
  const options = { unsupportedDataPath: () => null };
  const parse = (memberRepair: object) =>
    parseSpecDocument({ ...document, spec: { vips: [], memberRepair } }, options).spec;
  assert.deepEqual(parseSpecDocument(document, options).spec.memberRepair, spec.memberRepair);
  assert.equal(parse({ delay: '30s' }).memberRepair, undefined);
  assert.equal(parse({ enabled: false }).memberRepair?.enabled, false);
  assert.throws(() => parse({ delay: '500ms' }), /memberRepair\.delay.*at least 1s/);
});
