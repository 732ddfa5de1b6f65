/** The program's entry point: runs one command line and sets the exit status. */

import { systemClock } from './base/clock.ts';
import { connectAgent } from './cli/agent-connection.ts';
import { hostAddresses } from './cli/host-addresses.ts';
import { run } from './cli/run.ts';
import { systemTerminal } from './cli-common/terminal.ts';
import { readEnvironment } from './config/env.ts';

// Replace the process title early, because the command line may contain a token, which other users
// could read with `ps`.
const args = process.argv.slice(2);
process.title = `holdfast ${args[0] ?? ''}`.trim();

// Make every new file private by default. Keys, tokens and the log are then protected, whichever
// code creates their files.
process.umask(0o077);

const clock = systemClock();
const exitCode = await run(args, {
  terminal: systemTerminal(),
  environment: readEnvironment(),
  clock,
  connect: connectAgent,
  hostAddresses: () => hostAddresses(clock),
});

// Exit explicitly, so that an open handle cannot keep a finished command running.
process.exit(exitCode);
