/** What a member learns when its peer has no record of it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { notLeader, TestCluster } from './fixture.ts';

test('only a leader that a quorum has confirmed says that a member is unknown', async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  let attempts = 0;
  const voter = await cluster.start({
    id: 'voter',
    membershipOf: () => ({ kind: 'unknown' }),
    confirmBackers: async () => {
      if (++attempts < 2) throw notLeader(null);
      return ['voter', 'follower'];
    },
  });
  const noticed = Promise.withResolvers<readonly unknown[]>();
  const speaker = await cluster.start({
    id: 'speaker',
    onRemovalNotice: (...notice) => noticed.resolve([...notice, attempts >= 2]),
  });
  speaker.rpc.transport.setPeers([voter.peer]);
  assert.deepEqual(await noticed.promise, ['voter', 'unknown', ['voter', 'follower'], true]);
});
