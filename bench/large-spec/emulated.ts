/** Runs the benchmark in the test VM, for a machine whose kernel lacks IPVS. */
import { mkdtempSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { bundleTests } from '../../test/vm/bundle.ts';
import { root, runInMachine } from '../../test/vm/machine.ts';

/** The guest's clock is slowed down to offset emulation, so its times are only indicative. */
export async function runEmulated(names: readonly string[]): Promise<void> {
  const directory = mkdtempSync(join(root, '.cache/vm/bundles-'));
  try {
    const [main] = await bundleTests(['bench/large-spec/main.ts'], directory);
    const node = join(root, 'node_modules/.bin/node');
    const { status, trouble } = await runInMachine({
      hasSlowClock: true,
      memoryMb: 8_192,
      timeoutMs: 7_200_000,
      // The self-test needs tun.
      script: `modprobe tun
MEMBERS=2 HOLDFAST_PATIENCE_SECONDS=600 ${node} ${main} ${names.join(' ')}`,
      onLine: (line) => console.log(`in QEMU: ${line}`),
    });
    if (status === null) console.error(`test VM: ${trouble}`);
    if (status !== 0) process.exitCode = 1;
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
