/** Maintenance of the voter that has taken over a switched-off worker's Service VIPs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { createLab } from '../harness/lab.ts';
import { Sampler } from '../harness/sampler.ts';
import { SpreadCluster } from '../harness/spread-cluster.ts';

const vips = ['10.77.0.201', 'fd77::201'];

test('a worker that is switched off blocks neither `maintain` nor a turn to stop', async (t) => {
  const lab = await createLab({ hosts: 4, ipv6: true });
  t.after(() => lab.close());
  const cluster = await SpreadCluster.form(lab, [], 'voter');
  const voter = lab.host('n2');
  const worker = lab.host('n4');
  for (const name of ['n2', 'n3']) await voter.must(['member', 'drain', name]);
  await cluster.expose('web', vips);
  const sampler = await Sampler.start(lab.client);
  await sampler.untilNodes(vips, worker.name);
  const announced = metric(await metricsOf(worker), 'holdfast_arp_announcements_total') ?? 0;
  assert.ok(announced >= vips.length, 'the announcements of Service VIPs are counted');
  await voter.must(['member', 'undrain', voter.name]);

  // An orderly shutdown, which makes the worker the former holder to which the VIPs should return.
  await worker.stopAgent();
  await lab.switch.unplug(worker.name);
  await sampler.untilNodes(vips, voter.name);
  await voter.must(['member', 'undrain', 'n3']);

  await voter.must(['member', 'can-stop']);
  const longerThanTheirWait = { timeoutMs: 150_000 };
  await voter.must(['member', 'can-stop', '--reserve'], longerThanTheirWait);
  await voter.must(['maintain', voter.name, '--wait', '1s'], longerThanTheirWait);
  await sampler.untilNodes(vips, 'n3');
  assert.match(await voter.must(['maintain', voter.name, '--end']), /back in service/);
});
