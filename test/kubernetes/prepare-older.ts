/** Runs prepare.ts for each older version of Kubernetes that the tests use. */
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { olderKubernetes } from './binaries.ts';

for (const version of Object.values(olderKubernetes)) {
  const { status } = spawnSync(process.execPath, [join(import.meta.dirname, 'prepare.ts')], {
    env: { ...process.env, KUBERNETES_VERSION: version },
    stdio: 'inherit',
  });
  if (status !== 0) process.exit(1);
}
