/** Dead-node steering alongside kube-proxy in IPVS mode. */
import { test } from 'node:test';
import { assertSameAsProxy, podNetworks, startProxy } from '../conformance/avoidance-node.ts';
import { assertResets, bridgePod } from '../conformance/avoidance-resets.ts';
import { run } from '../conformance/netns.ts';

for (const flags of [[podNetworks], []]) {
  test(`the same clients and sources as kube-proxy: ipvs ${flags.join(' ')}`, async () => {
    await using _proxy = await startProxy('ipvs', ...flags);
    await assertSameAsProxy();
  });
}

test('idle connections to a dead pod are reset: ipvs', async () => {
  await using _proxy = await startProxy('ipvs', podNetworks);
  await assertResets('resetHosts');
  run('modprobe br_netfilter');
  bridgePod();
  await assertResets('resetPods');
});
