/** A `Local` Service without pods has no holder, and another host may take its address. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RECENT_MS } from '../../../src/vip/recent-vips.ts';
import { statusOf } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import { createLab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { scan } from '../harness/seeded-services.ts';
import { untilAnswered } from '../harness/service-cluster.ts';

const vip = '10.77.0.200';
const slice = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/web-4';

test('a pod that returns after a minute does not take the address from its new user', async () => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const cluster = await ProxiedCluster.form(lab);
  const [n1, n3, device] = [lab.host('n1'), lab.host('n3'), lab.host('n4')];
  await cluster.addNodes();
  const spec = { externalTrafficPolicy: 'Local', ipFamilyPolicy: 'SingleStack' };
  await cluster.expose('web', [2], { spec, annotations: { 'holdfast/addresses': vip } });
  await untilAnswered(lab, [vip], /^n2$/);
  // The members take a VIP for served once it has stayed with its holder for a few seconds.
  await lasting(12_000);
  await cluster.api.call('PATCH', slice, { endpoints: [] });
  await untilAnswered(lab, [vip], /^$/);
  await shell(device, `ip address add ${vip}/32 dev eth0`);
  await lasting(RECENT_MS + 1_000);

  const endpoints = [{ addresses: ['10.244.3.2'], nodeName: n3.name }];
  await cluster.api.call('PATCH', slice, { endpoints });
  const hasDecided = async (): Promise<boolean> =>
    n3.agentLog.includes('services.vip-refused') || (await scan(lab, [vip])).get(vip) !== 'n4';
  await until(hasDecided, { what: 'n3 to claim or refuse the address' });
  assert.equal((await scan(lab, [vip])).get(vip), device.name);
  const namesDevice = async (): Promise<boolean> =>
    (await statusOf(n1)).warnings.join().includes(device.mac);
  await until(namesDevice, { what: 'a finding that names the device' });

  await shell(device, `ip address del ${vip}/32 dev eth0`);
  await untilAnswered(lab, [vip], /^n3$/);
});
