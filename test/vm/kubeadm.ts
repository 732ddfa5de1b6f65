/**
 * `make test-kubernetes-vm`: the whole kubeadm cluster on cgroup v2, in the test VM. This is for a
 * machine that has cgroup v1 itself; on one with v2, `make test-kubernetes` is much faster.
 *
 *   ONLY=pattern   selects scenarios of test/kubernetes/kubeadm.test.ts
 */
import { join } from 'node:path';
import { root, runInMachine } from './machine.ts';

const only = process.env.ONLY ?? 'the recipe gives|kubectl get -w';
const script = [
  'export HOLDFAST_PATIENCE_SECONDS=300',
  `export PATH=${join(root, 'node_modules/.bin')}:$PATH`,
  '[ "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs ] || exit 1',
  `node --test-reporter=spec --test-name-pattern='${only}' test/kubernetes/kubeadm.test.ts`,
].join('\n');

const { status, trouble } = await runInMachine({
  memoryMb: 10_240,
  hasSlowClock: true,
  script,
  timeoutMs: 7_200_000,
  onLine: (line) => console.log(line),
});
if (status === null) console.error(`test VM: ${trouble}`);
process.exitCode = status === 0 ? 0 : 1;
