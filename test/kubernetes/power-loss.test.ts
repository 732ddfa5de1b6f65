/** By default, no new connection fails when any node of a kubeadm cluster loses power. */
import { after, before, test } from 'node:test';
import { KubernetesCluster } from './cluster.ts';
import { ExposedPods } from './exposed-pods.ts';
import type { KubernetesNode } from './node.ts';
import { assertNoneFails } from './power-loss.ts';
import { PowerLossCluster, type VictimKind, victimKinds } from './power-loss-cluster.ts';
import { ServiceOperator } from './service-operator.ts';

let cluster: KubernetesCluster;
let pods: ExposedPods;
let scene: PowerLossCluster;
let poweredOff: KubernetesNode | null = null;

before(async () => {
  cluster = await KubernetesCluster.start(() => undefined);
  pods = await ExposedPods.start(cluster);
  const operator = new ServiceOperator(cluster);
  await Promise.all([
    ...cluster.controlPlane.map((node) => pods.run('web', node)),
    operator.addPool().then(() => operator.connect()),
  ]);
  scene = await PowerLossCluster.expose(cluster, pods);
});
after(() => cluster?.[Symbol.asyncDispose]());

for (const [kind, name] of Object.entries(victimKinds)) {
  test(`no new connection fails when ${name} loses power`, async (t) => {
    try {
      if (poweredOff !== null) await scene.restore(poweredOff);
      poweredOff = null;
      const plan = await scene.prepare(kind as VictimKind);
      poweredOff = plan.victim;
      t.diagnostic(await assertNoneFails(plan));
      await pods.assertNeverTwoHolders();
    } catch (error) {
      t.diagnostic(await cluster.diagnostics());
      throw error;
    }
  });
}
