/** No host takes the control-plane VIP over from a sole voter, so it withdraws that VIP last. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ROUTER_LAG_MS } from '../../../src/services/holder/ring.ts';
import { createLab } from '../harness/lab.ts';
import { ProxiedCluster } from '../harness/proxied-cluster.ts';
import { untilHealthy } from '../harness/service.ts';

test('a stopping sole voter keeps its VIP while it forwards Service connections', async () => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const cluster = await ProxiedCluster.form(lab);
  await cluster.addNodes();
  await cluster.expose('web', [1, 2, 3], {
    spec: { externalTrafficPolicy: 'Local' },
    annotations: { 'holdfast/spread': 'true' },
  });
  await cluster.served(['web']);
  await untilHealthy(cluster.members);

  const voter = lab.host('n1');
  await voter.stopAgent();
  const timeOf = (event: string): number => {
    const line = voter.agentLog.split('\n').findLast((it) => it.includes(` ${event} `));
    return Date.parse(line?.split(' ')[0] ?? '');
  };
  const heldMs = timeOf('vip.withdrawn') - timeOf('agent.stopping');
  assert.ok(heldMs >= ROUTER_LAG_MS, `${heldMs} ms`);
});
