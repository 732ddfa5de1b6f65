/** A forwarded command must not be lost on a connection that only the other member has closed. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { test } from 'node:test';
import { systemClock } from '../../../src/base/clock.ts';
import { memberClient } from '../../../src/rpc/admin/member-client.ts';
import { NodeTls } from '../../../src/rpc/tls/material.ts';
import { patience, TestCluster } from './fixture.ts';

test('a command after a partition reconnects, and is carried out once', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  let transfers = 0;
  const transfer = async () => ({ leader: `n${++transfers}` });
  const leader = await cluster.start({ id: 'a', operations: { transfer } });
  const follower = await cluster.start({ id: 'b' });
  // Each of these closes the leader's end, whose kernel then answers the next segment with a reset.
  const timeouts: (() => void)[] = [];
  const network = createServer((near) => {
    const far = connect(leader.rpc.port ?? 0, '127.0.0.1');
    for (const socket of [near, far]) socket.on('error', () => undefined);
    near.pipe(far).pipe(near);
    timeouts.push(() => {
      near.unpipe(far);
      far.unpipe(near).destroy();
      near.once('data', () => near.resetAndDestroy()).resume();
    });
  }).listen(0, '127.0.0.1');
  t.after(() => network.close());
  await once(network, 'listening');
  const real = systemClock();
  let partitionMs = 0;
  const client = memberClient({
    tls: new NodeTls(follower.material),
    clock: { ...real, now: () => real.now() + partitionMs },
    peer: { ...leader.peer, address: `127.0.0.1:${(network.address() as AddressInfo).port}` },
    onTimeAlarm: () => undefined,
  });
  t.after(() => client.close());

  assert.deepEqual(await client.transfer(null), { leader: 'n1' });
  partitionMs += 4_000;
  assert.deepEqual(await client.transfer(null), { leader: 'n2' });
  assert.equal(timeouts.length, 1, 'an idle connection that works is reused');

  timeouts[0]?.();
  partitionMs += 4_000;
  assert.deepEqual(await client.transfer(null), { leader: 'n3' });
});
