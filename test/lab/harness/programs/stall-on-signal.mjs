/**
 * Preloaded into an agent. SIGUSR2 blocks its main thread, and no other, for the milliseconds in
 * the file `stall` of its data directory.
 */
import { readFileSync } from 'node:fs';
import { isMainThread } from 'node:worker_threads';

const nobodyWakes = new Int32Array(new SharedArrayBuffer(4));

if (isMainThread && process.argv.includes('agent')) {
  const dataDir = process.argv[process.argv.indexOf('--data-dir') + 1];
  process.on('SIGUSR2', () => {
    Atomics.wait(nobodyWakes, 0, 0, Number(readFileSync(`${dataDir}/stall`, 'utf8')));
    process.stderr.write('the stall is over\n');
  });
}
