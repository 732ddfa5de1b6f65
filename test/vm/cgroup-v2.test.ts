/**
 * A node of the Kubernetes lab on cgroup v2, which the test VM has even if this machine does not.
 * The kubelet runs a static pod without a control plane. kubeadm.ts builds a whole cluster, slowly.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import { buildImage, pauseImage } from '../kubernetes/image.ts';
import { KubernetesNode } from '../kubernetes/node.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab } from '../lab/harness/lab.ts';
import { assertInside } from './inside.ts';

assertInside();

const kubeletConfig = {
  apiVersion: 'kubelet.config.k8s.io/v1beta1',
  kind: 'KubeletConfiguration',
  cgroupDriver: 'systemd',
  staticPodPath: '/etc/kubernetes/manifests',
  enableServer: false,
  authentication: { webhook: { enabled: false } },
  authorization: { mode: 'AlwaysAllow' },
  evictionHard: { 'nodefs.available': '0%', 'imagefs.available': '0%' },
};

const standaloneKubelet = `[Service]
ExecStart=
ExecStart=/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml
`;

const pod = {
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name: 'limited' },
  spec: {
    containers: [
      {
        name: 'sleep',
        image: pauseImage,
        args: ['/sleep', '364d'],
        resources: { limits: { cpu: '500m', memory: '64Mi' } },
      },
    ],
  },
};

test('a node runs a pod under its resource limits on cgroup v2', async () => {
  await using lab = await createLab({ hosts: 1 });
  const shared = join(lab.directory, 'shared');
  const node = await KubernetesNode.boot(lab, lab.host('n1'), shared, await buildImage(shared));
  const { system } = node;
  assert.equal(await system.sh('stat -fc %T /sys/fs/cgroup'), 'cgroup2fs\n');

  await node.write('/var/lib/kubelet/config.yaml', JSON.stringify(kubeletConfig));
  await node.write('/etc/systemd/system/kubelet.service.d/standalone.conf', standaloneKubelet);
  await node.write('/etc/kubernetes/manifests/limited.json', JSON.stringify(pod));
  await system.sh('systemctl daemon-reload && systemctl start kubelet');

  let journal = '';
  const pid = await until(
    async () => {
      journal = await system.sh('journalctl -o cat -n 20 -u kubelet | cut -c-400');
      return (await system.exec(['pgrep', '-xf', '/sleep 364d'])).stdout.trim() || false;
    },
    { everyMs: 5_000, what: 'the container', saw: () => journal },
  );
  const cgroup = (await system.sh(`cut -d: -f3- /proc/${pid}/cgroup`)).trim();
  assert.match(cgroup, /^\/kubepods\.slice\//);
  assert.equal(
    await system.sh(`cd '/sys/fs/cgroup${cgroup}' && cat cpu.max memory.max`),
    `50000 100000\n${64 * 2 ** 20}\n`,
  );
});
