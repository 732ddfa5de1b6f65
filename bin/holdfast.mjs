#!/usr/bin/env -S HOLDFAST_NPM=1\_/bin/sh\_# node
':' //; self=$(PATH=$PATH:/usr/bin:/bin readlink -f -- "$0") && exec /bin/sh "${self%.mjs}" "$@"; exit 1
/**
 * The command that npm installs. npm takes one file for all systems, so this one has two readings.
 *
 * `env -S` splits the first line at `\_` and ignores what follows `#`. It starts a shell, which
 * the second line replaces with bin/holdfast, so that signals and the PID are the program's own.
 * npm's shims for Windows read the first line as a variable followed by `node`, and run the rest.
 */
import { existsSync } from 'node:fs';

if (Number.parseInt(process.versions.node, 10) < 24) {
  console.error(`holdfast: needs Node.js 24 or newer and found ${process.version}; upgrade it`);
  process.exit(1);
}

// Node.js has started without bin/holdfast, which explains these two steps. A listener replaces
// the handler that opens the debugger.
process.on('SIGUSR1', () => undefined);
delete process.env.NODE_TLS_REJECT_UNAUTHORIZED;

// Type stripping prints an ExperimentalWarning.
process.removeAllListeners('warning');
if (existsSync(new URL('../dist/main.js', import.meta.url))) {
  await import('../dist/main.js');
} else {
  await import('./typescript.mjs');
  await import('../src/main.ts');
}
