/**
 * Supervises a child process that runs only on the leader. The child sends a message every second
 * to show that it has not hung.
 */
import { type EntryName, entryPath } from './entries.ts';
import { processHost } from './process-host.ts';
import { Supervisor, type SupervisorDeps } from './supervisor.ts';

/**
 * The delays before a restart. `firstMs` also delays the first start, so that a new leader can
 * claim and announce the control-plane VIP before it starts a process.
 */
const restart = { firstMs: 300, maxMs: 30_000 };
const watchdog = { tickMs: () => 5_000, limitMs: 60_000 };
const nodeFlags = ['--max-old-space-size=160', '--optimize-for-size'];

export function startLeaderChild<To, From>(
  entry: EntryName,
  deps: Pick<SupervisorDeps<To, From>, 'clock' | 'onMessage' | 'onFailure'>,
): Supervisor<To, From> {
  const host = processHost(entryPath(entry), { nodeFlags });
  const supervisor = new Supervisor({ ...deps, host, restart, watchdog });
  supervisor.startAfter(restart.firstMs);
  return supervisor;
}
