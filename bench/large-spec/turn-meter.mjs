/**
 * Preloaded into the agent. Logs the CPU time that its main thread spends between two chances for
 * a timer to run. Unlike event-loop lag, this leaves out the time spent waiting for a CPU.
 */
import { isMainThread } from 'node:worker_threads';

const REPORT_FROM_MS = 10;

if (isMainThread && process.argv.includes('agent')) {
  let before = process.threadCpuUsage();
  setInterval(() => {
    const { user, system } = process.threadCpuUsage(before);
    const ms = Math.round((user + system) / 1_000);
    if (ms >= REPORT_FROM_MS) process.stderr.write(`turn-cpu-ms ${ms}\n`);
    before = process.threadCpuUsage();
  }, 4).unref();
}
