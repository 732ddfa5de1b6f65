/** What `member drain` records, and which Service VIPs it says will stay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { MemberSetResult } from '../../../src/cluster/operations.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import type { Command } from '../../../src/cluster/state/command.ts';
import { type Member, memberById } from '../../../src/cluster/state/state.ts';
import { grown, type Lab } from './control-fixture.ts';

const keptVips = [{ address: '10.1.0.1', services: ['default/only'] }];

function propose(lab: Lab, command: Command): Promise<unknown> {
  return lab.cluster.settled(lab.cluster.node('n1').propose(command));
}

/** n2 holds two VIPs, of which one has its only pod there. */
async function begin(): Promise<Lab> {
  const lab = await grown();
  const put = [['n2'], ['n2', 'n3']].map((localMembers, at) => ({
    address: `10.1.0.${at + 1}`,
    pool: 'main',
    services: [{ key: at === 0 ? 'default/only' : 'default/web', uid: `u${at}`, ports: [] }],
    sharingKey: '',
    localMembers,
  }));
  await propose(lab, { type: 'set-allocations', put, remove: [], excludedIds: [] });
  const assign = put.map(({ address }) => ({ address, owner: 'n2', after: 0 }));
  await propose(lab, { type: 'place-vips', revoke: [], assign, grantMs: null });
  return lab;
}

function drain(lab: Lab, name: string, force = false, draining = true): Promise<MemberSetResult> {
  const request = { name, priority: null, address: null, draining, force };
  return lab.ask('n1', (operations) => operations.setMember(request));
}

/** The member as a snapshot stores it. */
function stored(lab: Lab, id: string): Member {
  const state = decodeState(encodeState(lab.cluster.node('n1').view().state));
  return defined(memberById(state, id), id);
}

test('a drain names the VIPs that stay, and force lasts until the member is undrained', async () => {
  const lab = await begin();
  assert.deepEqual(await drain(lab, 'n2'), { name: 'n2', changed: true, keptVips });
  assert.deepEqual(await drain(lab, 'n2'), { name: 'n2', changed: false, keptVips });

  assert.deepEqual(await drain(lab, 'n2', true), { name: 'n2', changed: true });
  assert.deepEqual(await drain(lab, 'n2'), { name: 'n2', changed: false });
  assert.equal(stored(lab, 'n2').isDrainForced, true);

  await drain(lab, 'n2', false, false);
  await drain(lab, 'n2');
  assert.equal(stored(lab, 'n2').isDrainForced, undefined);
});
