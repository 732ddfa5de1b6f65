/** What an installation and `doctor` tell the operator of a cluster with Cilium. */
import assert from 'node:assert/strict';
import type { Scene } from './scene.ts';

export async function adviseOperator(scene: Scene): Promise<string> {
  assert.match(
    scene.printedAtInstall,
    /Cilium runs here, so (services\.markDeadPods|--mark-dead-pods) is on/,
  );
  // The command fails if another row does, but prints every row all the same.
  const printed = await scene.installation.doctor('n2').catch(String);
  const [row = printed] = /^.*\bcilium +Cilium.*/m.exec(printed) ?? [];
  const [routing, hostRouting] = scene.values.includes('routingMode=native')
    ? ['native', 'eBPF']
    : ['vxlan', 'legacy'];
  const mode = `${routing} routing, load balancer mode snat, ${hostRouting} host routing`;
  assert.match(row, new RegExp(`Cilium 1\\.\\d+.*, in place of kube-proxy, ${mode}`, 'i'));
  assert.match(row, /\bok\b/i, printed);
  return row;
}
