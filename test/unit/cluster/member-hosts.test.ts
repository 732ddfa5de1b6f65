/** A speaker's host is its own, and keeps its connections when it joins again as a voter. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FORMAT_VERSION, memberByName } from '../../../src/cluster/state/state.ts';
import { founded, type Lab, refusal, request } from './control-fixture.ts';

const macs = ['02:00:00:00:00:21'];
const facts = { version: '1.0.0', formatVersion: FORMAT_VERSION, certExpires: '', macs };

/** The voter `two` at 10.0.0.12, and the speaker `w1` at 10.0.0.21. Neither runs. */
async function withSpeaker(): Promise<{ lab: Lab; token: string; nodeId: string }> {
  const lab = await founded();
  const { token } = await lab.token();
  await lab.ask('n1', (agent) => agent.admit(request(token)));
  const speaker = { name: 'w1', csr: 'w1', role: 'speaker', address: '10.0.0.21:7443' } as const;
  const { nodeId } = await lab.ask('n1', (agent) => agent.admit(request(token, speaker)));
  return { lab, token, nodeId };
}

test("a speaker cannot take another member's IP address with another port", async () => {
  const { lab, token, nodeId } = await withSpeaker();
  for (const address of ['10.0.0.12:7000', '[::ffff:10.0.0.12]:7443', 'N1:7000']) {
    const joiner = request(token, { name: 'w2', csr: 'w2', role: 'speaker', address });
    const change = { name: 'w1', address, priority: null, draining: null, force: false };
    const taken = refusal('address-taken');
    await assert.rejects(
      lab.ask('n1', (agent) => agent.report({ ...facts, nodeId, address })),
      taken,
    );
    await assert.rejects(
      lab.ask('n1', (agent) => agent.setMember(change)),
      taken,
    );
    await assert.rejects(
      lab.ask('n1', (agent) => agent.admit(joiner)),
      taken,
    );
  }
  for (const address of ['10.0.0.21:7000', '10.0.0.22:7443'])
    await lab.ask('n1', (agent) => agent.report({ ...facts, nodeId, address }));
});

for (const [when, address, inherits] of [
  ['on the same host', '10.0.0.21:7443', true],
  ['on another host', '10.0.0.22:7443', false],
] as const) {
  test(`a speaker's successor ${when} ${inherits ? 'gets' : 'lacks'} its handovers`, async () => {
    const { lab, token, nodeId } = await withSpeaker();
    const node = lab.cluster.node('n1');
    await lab.ask('n1', (agent) => agent.report({ ...facts, nodeId, address: '10.0.0.21:7443' }));
    const vip = { address: '10.1.0.1', pool: 'main', services: [], sharingKey: '' };
    const put = [{ ...vip, localMembers: null }];
    const place = { type: 'place-vips', revoke: [], assign: [], grantMs: null } as const;
    for (const command of [
      { type: 'set-allocations', put, remove: [], excludedIds: null },
      { ...place, assign: [{ address: vip.address, owner: nodeId, after: 0 }] },
      { ...place, revoke: [vip.address], planned: { addresses: [vip.address], nowWallMs: 1 } },
    ] as const)
      await lab.cluster.settled(node.propose(command));

    const voter = request(token, { name: 'w1', csr: 'voter', address, replace: 'w1' });
    const admitted = await lab.ask('n1', (agent) => agent.admit(voter));

    const { state } = node.view();
    assert.deepEqual(
      [memberByName(state, 'w1')?.macs, state.services?.formerOwners?.get(vip.address)?.[0]?.id],
      inherits ? [macs, admitted.nodeId] : [[], nodeId],
    );
  });
}
