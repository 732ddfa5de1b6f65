/** Holdfast and ServiceLB, the load balancer that is built into k3s. */
import assert from 'node:assert/strict';
import type { K3sCluster } from './cluster.ts';
import { configure, installBoth, turnOffServiceLb } from './installation.ts';

const connect = 'holdfast kubernetes connect --pool 10.77.0.200-10.77.0.220';

/** No Node shows the server's arguments, and no Service has made ServiceLB start a pod. */
export async function noticeWithoutNodes(cluster: K3sCluster): Promise<undefined> {
  const { first } = cluster;
  await configure(first, 'disable-agent: true');
  await installBoth(cluster);
  await cluster.untilKubectl('-n kube-system get serviceaccount svclb');
  await assert.rejects(first.sh(connect), /ServiceLB also serves/);

  await turnOffServiceLb(cluster);
  await first.sh('systemctl restart k3s');
  await cluster.untilKubectl('-n kube-system get serviceaccount svclb');
  await first.sh(connect);
}
