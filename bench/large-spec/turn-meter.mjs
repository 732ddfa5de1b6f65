/**
 * Preloaded into the agent. Logs long gaps between two chances for a timer to run on its main
 * thread: in CPU time of that thread, and in wall time, which includes waiting for a CPU.
 *
 * Each program that the thread waits for is logged too.
 *
 * It also yields the CPU between turns. The lab has more real-time agents than CPUs, and the kernel
 * would let two busy ones keep the third waiting for a time slice of 100 ms.
 */
import childProcess from 'node:child_process';
import { syncBuiltinESMExports } from 'node:module';
import { isMainThread } from 'node:worker_threads';

const REPORT_FROM_MS = 10;
const EVERY_MS = 2;
const nobodyWakes = new Int32Array(new SharedArrayBuffer(4));

if (isMainThread && process.argv.includes('agent')) {
  const { spawnSync } = childProcess;
  childProcess.spawnSync = (program, ...rest) => {
    process.stderr.write(`waits for ${program}\n`);
    return spawnSync(program, ...rest);
  };
  syncBuiltinESMExports();
  let [before, beforeAt] = [process.threadCpuUsage(), performance.now()];
  setInterval(() => {
    const { user, system } = process.threadCpuUsage(before);
    const cpuMs = Math.round((user + system) / 1_000);
    const wallMs = Math.round(performance.now() - beforeAt);
    if (wallMs >= REPORT_FROM_MS) process.stderr.write(`turn cpu=${cpuMs} wall=${wallMs}\n`);
    [before, beforeAt] = [process.threadCpuUsage(), performance.now()];
    if (cpuMs > 0) Atomics.wait(nobodyWakes, 0, 0, 0.02);
  }, EVERY_MS).unref();
}
