/** A device, such as a printer, gets the address of a Service VIP that is already served. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import { createLab } from '../harness/lab.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';

const vip = '10.77.0.200';
const COUNT = 30;

test('a Service VIP fails over although a device has its address', async () => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  await serveOnEachHost(lab);
  const [first, device] = [lab.host('n1'), lab.host('n4')];
  const seed = { timing: 'wan', ...seededPool('main', [vip], 'keep') } as const;
  const cluster = await formSeeded(lab, seed, lab.hosts.slice(1, 3));
  await untilAnswered(lab, [vip], /^n1$/);
  // The members take a VIP for served once it has stayed with its holder for a few seconds.
  await sleep(6_500);
  await device.exec(['nft', 'flush ruleset']);
  await device.exec(['ip', 'address', 'add', `${vip}/32`, 'dev', 'eth0']);
  await untilAnswered(lab, [vip], /^(n1\+n4|n4\+n1)$/);

  await first.killAgent();
  await first.must(['cleanup']);
  const answers = (await untilAnswered(lab, [vip], /n[23]/)).get(vip) ?? '';
  const holder = lab.host(/n[23]/.exec(answers)?.[0] ?? '');
  const namesDevice = async (): Promise<boolean> =>
    JSON.stringify(await cluster.status(holder)).includes(`also in use by ${device.mac}`);
  await until(namesDevice, { what: 'a finding that names the device' });
  // A new client takes whichever answer comes first. This one knows the holder.
  await lab.client.exec(['ip', 'neigh', 'replace', vip, 'lladdr', holder.mac, 'dev', 'eth0']);
  const held = await Held.open(lab.client, { address: vip, port: SERVICE_PORT, count: COUNT });
  assert.deepEqual(await held.speak(), { answered: COUNT, ended: {}, silent: 0 });
});
