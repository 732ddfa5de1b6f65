/** A device that takes a Service's address shows in the metrics of the conflict alert. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { Forger } from '../harness/forger.ts';
import { createLab } from '../harness/lab.ts';
import { formSeeded, scan } from '../harness/seeded-services.ts';

const address = '10.77.0.150';

test('a device claims a Service VIP, and the conflict is counted once', async () => {
  await using lab = await createLab({ hosts: 1 });
  const pool = { name: 'main', addresses: [`${address}/32`], interface: null };
  const services = [{ key: 'default/web', uid: 'web', ports: [{ protocol: 'tcp', port: 80 }] }];
  await formSeeded(lab, {
    timing: 'wan',
    pools: [{ ...pool, namespaces: [], autoAssign: true }],
    allocations: [{ address, pool: 'main', services, sharingKey: '', localMembers: null }],
  });
  await until(async () => (await scan(lab, [address])).get(address) === 'n1', {
    what: 'the Service VIP to be held',
  });
  const conflicts = async (): Promise<readonly (number | null)[]> => {
    const page = await metricsOf(lab.host('n1'));
    return [metric(page, 'holdfast_vip_contested'), metric(page, 'holdfast_vip_conflicts_total')];
  };
  assert.deepEqual(await conflicts(), [0, 0]);

  const forger = new Forger(lab.client);
  forger.claim(address, '02:aa:00:00:00:01');
  forger.stop();
  await until(async () => (await conflicts())[0] === 1, { what: 'the conflict to show' });
  assert.deepEqual(await conflicts(), [1, 1]);
});
