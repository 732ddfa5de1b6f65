/** Egress from a Service's VIP, which depends on Cilium's host routing. */
import assert from 'node:assert/strict';
import { EgressPod } from '../kubernetes/egress-pod.ts';
import { until } from '../lab/harness/clock.ts';
import type { Scene } from './scene.ts';

export async function connectOutFromVip({ cluster }: Scene): Promise<undefined> {
  try {
    const pod = await EgressPod.start(cluster, 'n2', '10.77.0.219');
    await pod.untilTranslated();
  } finally {
    await cluster.kubectl('delete service,pod sip --now --ignore-not-found');
  }
}

export async function refuseEgress(scene: Scene): Promise<undefined> {
  const metadata = {
    name: 'billing',
    annotations: { 'holdfast/egress': 'true', 'holdfast/spread': 'false' },
  };
  await scene.expose(metadata, { externalTrafficPolicy: 'Local' });
  try {
    const selector = 'involvedObject.name=billing,reason=EgressNotApplied';
    const read = `get events --field-selector ${selector} -o jsonpath={..message}`;
    const message = await until(async () => (await scene.cluster.kubectl(read)) || false, {
      everyMs: 1_000,
      what: 'an Event',
    });
    assert.match(message, /is off: .*bpf\.hostLegacyRouting=true/);
    // Both commands may fail because of what they find.
    const check = await scene.installation.holdfast('service check billing').catch(String);
    assert.match(check, /egress.*is off/);
    const doctor = await scene.installation.doctor('n2').catch(String);
    assert.match(doctor, /WARN +cilium .*set Cilium's bpf\.hostLegacyRouting=true/);
  } finally {
    await scene.cluster.kubectl('delete service billing');
  }
}
