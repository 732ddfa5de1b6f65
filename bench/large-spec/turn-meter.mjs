/**
 * Preloaded into the agent. Logs long gaps between two chances for a timer to run on its main
 * thread: in CPU time of that thread, and in wall time, which includes waiting for a CPU.
 */
import { isMainThread } from 'node:worker_threads';

const REPORT_FROM_MS = 10;
const EVERY_MS = 2;

if (isMainThread && process.argv.includes('agent')) {
  let [before, beforeAt] = [process.threadCpuUsage(), performance.now()];
  setInterval(() => {
    const { user, system } = process.threadCpuUsage(before);
    const cpuMs = Math.round((user + system) / 1_000);
    const wallMs = Math.round(performance.now() - beforeAt);
    if (wallMs >= REPORT_FROM_MS) process.stderr.write(`turn cpu=${cpuMs} wall=${wallMs}\n`);
    [before, beforeAt] = [process.threadCpuUsage(), performance.now()];
  }, EVERY_MS).unref();
}
